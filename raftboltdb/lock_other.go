//go:build !linux

package raftboltdb

import (
	"errors"
	"os"

	"github.com/hashicorp/raft/internal/boltfile"
	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

// lock keeps writers away from a file until unlock is called. It does so by opening the file
// read-only with bbolt. It does not lock the file directly, because bbolt's locking differs by
// platform, and a direct lock could block the lock that bbolt takes.
func lock(f *os.File, o *bbolt.Options) (unlock func() error, err error) {
	db, err := boltfile.Open(f.Name(), fileMode, bbolt.Options{ReadOnly: true, Timeout: o.Timeout, PageSize: o.PageSize})
	switch {
	case errors.Is(err, bolterrors.ErrTimeout):
		return nil, err
	case err != nil:
		return func() error { return nil }, nil // verify reports what is wrong with the file
	}
	return db.Close, nil
}
