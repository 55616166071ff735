package raftboltdb

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"go.etcd.io/bbolt"
)

// unfinished is the suffix of a file that is being created. A crash may leave such a file behind;
// the next attempt removes it.
const unfinished = ".new"

// create atomically creates an empty database at path, unless the path exists. bbolt initializes
// its file in place, so a crash during the initialization would leave a partial file. Opening such
// a file makes bbolt fail or, more often, panic.
//
// The file gets its name by a hard link, because a link never replaces a file that another process
// has created in the meantime. On a file system without links, bbolt creates the file in place.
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
	db, _, err := openDB(tmp, o)
	if missing, ok := errors.AsType[*fs.PathError](err); ok && os.IsNotExist(missing) {
		// Still a PathError, because callers may test it with os.IsNotExist.
		return &fs.PathError{Op: "raftboltdb: create the directory " + filepath.Dir(path) + " first: open", Path: path, Err: missing.Err}
	}
	if err != nil {
		return err
	}
	if err := db.Close(); err != nil {
		return err
	}
	// If linking fails, bbolt later creates the file in place, or reports why it can't.
	_ = os.Link(tmp, path)
	if err := os.Remove(tmp); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}
