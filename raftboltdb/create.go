package raftboltdb

import (
	"errors"
	"os"

	"go.etcd.io/bbolt"
)

// unfinished is the suffix of a file that is being created. A crash may leave such a file behind; the next
// attempt removes it.
const unfinished = ".new"

// create atomically creates an empty database at path, unless the path exists. bbolt initializes its file in
// place, and a crash during that leaves a file on which bbolt fails or, more often, panics.
//
// The file gets its name by a hard link, because a link never replaces a file that another process has created in the
// meantime. On a file system without links, bbolt creates the file in place.
func create(path string, o *bbolt.Options) error {
	if o.ReadOnly || o.OpenFile != nil {
		return nil // no file is to be created, or the caller's OpenFile creates it
	}
	if _, err := os.Lstat(path); err == nil {
		return nil
	}
	tmp := path + unfinished
	if err := os.Remove(tmp); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	db, err := openDB(tmp, o)
	if err != nil {
		return err
	}
	if err := db.Close(); err != nil {
		return err
	}
	_ = os.Link(tmp, path) // on failure bbolt creates the file, or reports why it can't
	if err := os.Remove(tmp); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}
