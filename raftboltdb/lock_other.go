//go:build !linux

package raftboltdb

import (
	"errors"
	"os"

	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

// lock keeps writers away from a file until unlock is called. It opens the file read-only with bbolt, because
// bbolt's way of locking differs by platform and a lock taken here could block bbolt's own.
func lock(f *os.File, o *bbolt.Options) (unlock func() error, err error) {
	db, err := bbolt.Open(f.Name(), fileMode, &bbolt.Options{ReadOnly: true, Timeout: o.Timeout, PageSize: o.PageSize})
	switch {
	case errors.Is(err, bolterrors.ErrTimeout):
		return nil, err
	case err != nil:
		return func() error { return nil }, nil // verify reports what is wrong with the file
	}
	return db.Close, nil
}
