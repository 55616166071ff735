package raftboltdb

import (
	"errors"
	"fmt"
	"os"

	"go.etcd.io/bbolt"
)

// MigrateToV2 copies a file of the older library github.com/boltdb/bolt into a new file and returns
// the new store, opened with defaults. The source is opened read-only; if a writer holds it for ten
// seconds, MigrateToV2 fails. The destination must not exist. An error or a crash leaves no
// destination: the copy has the suffix ".new" until it is complete.
//
// The two libraries have the same file format, so a file need not be migrated to be opened.
// Migrating still has two benefits: the copy has no free pages, and the source file stays
// unchanged. A file with an entry beyond [BoltStore.MaxEntrySize] is refused, so open that as it is.
func MigrateToV2(source, destination string) (*BoltStore, error) {
	if _, err := os.Stat(destination); err == nil {
		return nil, fmt.Errorf("file exists in destination %v", destination)
	}
	src, _, err := openDB(source, &bbolt.Options{ReadOnly: true})
	if err != nil {
		return nil, fmt.Errorf("failed opening source database: %w", err)
	}
	defer src.Close()
	from, err := src.Begin(false)
	if err != nil {
		return nil, fmt.Errorf("failed connecting to source database: %w", err)
	}
	defer from.Rollback()

	copied := destination + unfinished
	if err := copyTo(copied, from); err != nil {
		return nil, err
	}
	if err := os.Rename(copied, destination); err != nil {
		return nil, fmt.Errorf("failed creating destination database: %w", errors.Join(err, os.Remove(copied)))
	}
	dst, err := New(Options{Path: destination})
	if err != nil {
		return nil, fmt.Errorf("failed creating destination database: %w", errors.Join(err, os.Remove(destination)))
	}
	return dst, nil
}

// copyTo copies a database into a new, durable file. It removes the file if the copy fails.
func copyTo(path string, from *bbolt.Tx) error {
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("failed creating destination database: %w", err)
	}
	dst, err := New(Options{Path: path})
	if err != nil {
		return fmt.Errorf("failed creating destination database: %w", err)
	}
	if err := errors.Join(dst.copyFrom(from), dst.Close()); err != nil {
		return errors.Join(err, os.Remove(path))
	}
	return nil
}

// copyFrom copies the log and the stable values into s, which is empty, in one transaction.
func (s *BoltStore) copyFrom(from *bbolt.Tx) error {
	copied := false
	err := s.update(func(to *bbolt.Tx) error {
		for _, name := range [][]byte{bucketConf, bucketLogs} {
			if err := copyBucket(to.Bucket(name), from.Bucket(name)); err != nil {
				return fmt.Errorf("failed to copy %s bucket: %w", name, err)
			}
		}
		s.changeKeys(to, sumOfKeys(to))
		copied = true
		return nil
	})
	if err != nil && copied {
		return fmt.Errorf("failed commiting data to destination: %w", err)
	}
	return err
}

func copyBucket(to, from *bbolt.Bucket) error {
	if from == nil {
		return errors.New("the source file has no such bucket")
	}
	to.FillPercent = fillPercent
	return from.ForEach(func(key, val []byte) error { return putValue(to, key, val) })
}
