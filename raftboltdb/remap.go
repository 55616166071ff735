package raftboltdb

import (
	"errors"
	"time"

	"github.com/hashicorp/raft/internal/boltfile"
	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

// This file keeps the store usable after a full disk on Windows. There bbolt enlarges the file
// after it has unmapped it, and has no mapping left if that fails. The failed transaction has
// written nothing, so the store can open the file again.

// relockTimeout is how long reopen waits if another process has taken the file's lock meanwhile.
const relockTimeout = time.Second

// reopen replaces s.db, which has lost its mapping. The caller holds s.writing.
func (s *BoltStore) reopen() error {
	s.replacing.Lock()
	defer s.replacing.Unlock()
	if err := s.db.Close(); err != nil {
		return s.fail(err)
	}
	options := s.options
	options.Timeout = relockTimeout
	db, err := boltfile.Open(s.path, fileMode, options)
	if err != nil {
		return s.fail(err)
	}
	db.AllocSize = growStep
	s.db = db
	// Another process may have changed the log while the file was closed.
	err = db.View(func(tx *bbolt.Tx) error {
		return s.guard(tx, func(tx *bbolt.Tx) error {
			s.keys = sumOfKeys(tx)
			return nil
		})
	})
	if err != nil {
		return s.fail(err)
	}
	return nil
}

// view calls do in a read transaction. If it finds no mapping, it waits for the write that has lost
// the mapping, and tries again.
func (s *BoltStore) view(do func(*bbolt.Tx) error) error {
	err := s.tryView(do)
	if errors.Is(err, bolterrors.ErrInvalidMapping) {
		s.writing.Lock()
		defer s.writing.Unlock()
		err = s.tryView(do)
	}
	return usable(err)
}

func (s *BoltStore) tryView(do func(*bbolt.Tx) error) error {
	s.replacing.RLock()
	defer s.replacing.RUnlock()
	if failure := s.failure.Load(); failure != nil {
		return *failure
	}
	return s.db.View(func(tx *bbolt.Tx) error { return s.guard(tx, do) })
}
