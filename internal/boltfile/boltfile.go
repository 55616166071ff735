// Package boltfile opens bbolt databases whose lock is free once they are closed. bbolt itself
// does not unlock a read-only database, so a child process that is just starting keeps it locked;
// see [vfs.UnlockAndClose].
package boltfile

import (
	"errors"
	"os"
	"sync"

	"github.com/hashicorp/raft/internal/vfs"
	"go.etcd.io/bbolt"
)

// DB is an open database.
type DB struct {
	*bbolt.DB
	unlock func() error
}

// Open is [bbolt.Open], and returns its errors unchanged.
func Open(path string, mode os.FileMode, options bbolt.Options) (*DB, error) {
	open := options.OpenFile
	if open == nil {
		open = os.OpenFile
	}
	unlock := func() error { return nil }
	options.OpenFile = func(name string, flag int, mode os.FileMode) (*os.File, error) {
		f, err := open(name, flag, mode)
		if err != nil {
			return nil, err
		}
		shared, err := vfs.ShareLock(f)
		if err != nil {
			return nil, errors.Join(err, vfs.UnlockAndClose(f))
		}
		unlock = shared
		return f, nil
	}
	db, err := bbolt.Open(path, mode, &options)
	if err != nil {
		_ = unlock() // the first error is the one to report
		return nil, err
	}
	return &DB{db, sync.OnceValue(unlock)}, nil
}

// Close waits for all transactions, closes the database and unlocks it. It may be called again.
func (db *DB) Close() error { return errors.Join(db.DB.Close(), db.unlock()) }
