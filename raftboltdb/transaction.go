package raftboltdb

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"runtime"
	"runtime/debug"
	"strings"
	"syscall"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/reserve"
	"github.com/hashicorp/raft/internal/vfs"
	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

// This file runs transactions and decides what the store may do after one has failed (R16).
//
// A write that the system refuses, as on a full disk, is harmless: bbolt has only written to
// unreferenced pages. After a failed sync or an error of the device the content of the disk is
// unknown, and the page cache may show data that was never stored. The store then fails every call
// and writes nothing until it is reopened. An error that it can't classify counts as such a failure.

// reserveSize is the disk space held back for calls that must work on a full disk.
const reserveSize = 1 << 20

// reserveStep is how many bytes of the reserved disk space are released for a transaction at a
// time. It is small, because other programs may take any space that the transaction does not use.
const reserveStep = 4 * reserve.Piece

// update calls the function do in a transaction. The transaction is durable if update returns nil,
// and is rolled back otherwise. If the disk is full, update releases some of the reserved disk
// space and calls do again. All writes use update, except those that store log entries.
func (s *BoltStore) update(do func(*bbolt.Tx) error) error {
	s.writing.Lock()
	defer s.writing.Unlock()
	err := s.transact(do)
	for isFull(err) && s.reserve.GiveSome(reserveStep) {
		err = s.transact(do)
	}
	return err
}

// updateLog runs a write transaction that stores log entries. It never uses the disk space reserved
// for term and vote.
func (s *BoltStore) updateLog(logs []*raft.Log, do func(*bbolt.Tx) error) error {
	s.writing.Lock()
	defer s.writing.Unlock()
	if err := s.ensureReserve(logs); err != nil {
		return err
	}
	return s.transact(do)
}

// ensureReserve returns an error if storing logs would leave no space for the term and vote. That
// space may be in the database's free pages or in the reserve file. ensureReserve checks the free
// pages first, because each attempt to grow the reserve file is slow on a full disk.
func (s *BoltStore) ensureReserve(logs []*raft.Log) error {
	if s.reserve.IsWhole() || s.db.IsReadOnly() || s.failure.Load() != nil {
		return nil
	}
	needed := reserveSize
	for _, l := range logs {
		needed += len(l.Data) + len(l.Extensions)
	}
	// Count the free pages instead of using Stats.FreeAlloc, which is 0 until the first write
	// transaction.
	if stats := s.db.Stats(); s.reusesPages && stats.FreePageN+stats.PendingPageN > needed/s.pageSize {
		return nil
	}
	if err := s.reserve.Keep(); isFull(err) {
		return fmt.Errorf("raftboltdb: refusing to store entries: the disk is too full to reserve space for the term and vote: %w", err)
	}
	return nil // other errors can be ignored here, because they will also make the transaction fail
}

// transact runs a write transaction. The caller holds s.writing.
func (s *BoltStore) transact(do func(*bbolt.Tx) error) error {
	if failure := s.failure.Load(); failure != nil {
		return *failure
	}
	committing := false
	err := s.db.Update(func(tx *bbolt.Tx) error {
		err := s.guard(tx, do)
		committing = err == nil
		return err
	})
	if err == nil || !committing {
		return usable(err)
	}
	return s.judge(err)
}

// fail marks the store as unusable and returns the error that every call gets from now on.
func (s *BoltStore) fail(err error) error {
	err = fmt.Errorf("raftboltdb: %s cannot be used until it is opened again, because the state of the disk is unknown after this error: %w", s.path, vfs.Broken(err))
	s.failure.CompareAndSwap(nil, &err)
	return *s.failure.Load()
}

// judge classifies the error of a failed commit. A refused write leaves the file intact, so
// the next transaction may succeed; other failures make the store unusable. judge has to match the
// error's text, because bbolt does not wrap some underlying errors.
func (s *BoltStore) judge(err error) error {
	var file *fs.PathError
	text := err.Error()
	switch {
	case errors.As(err, &file) && file.Op == "write" && !vfs.IsBroken(err):
		return err
	case errors.Is(err, bolterrors.ErrMaxSizeReached): // bbolt has written nothing
		return fmt.Errorf("raftboltdb: %s can't grow beyond the MaxSize of BoltOptions: %w: %w", s.path, err, vfs.FullErrors()[0])
	case strings.HasPrefix(text, "mmap allocate error: "):
		if full := s.fullErrorIn(text); full != nil {
			return cmp.Or(s.reopen(), full)
		}
		// Nothing was written yet; the function usable handles the errors that follow a failed
		// mmap.
		return err
	case strings.HasPrefix(text, "file resize error: "):
		if full := s.fullErrorIn(text); full != nil {
			return full
		}
	}
	return s.fail(err)
}

// fullErrorIn restores the error of enlarging the file from the end of an error's text. It returns
// nil unless [isFull] is true for that error.
func (s *BoltStore) fullErrorIn(text string) error {
	for _, number := range append(vfs.FullErrors(), syscall.EFBIG) {
		if strings.HasSuffix(text, ": "+number.Error()) {
			return &fs.PathError{Op: "truncate", Path: s.path, Err: number}
		}
	}
	return nil
}

// isFull reports whether a write failed because of a full disk, a quota or the limit on file size.
func isFull(err error) bool {
	return vfs.IsFull(err) || errors.Is(err, syscall.EFBIG) && !vfs.IsBroken(err)
}

// usable turns ErrInvalidMapping into an I/O error. Once remapping the file has failed for lack of
// memory, bbolt returns ErrInvalidMapping for ever. Retrying is then useless, and an I/O error
// makes the node stop so that it can be restarted.
func usable(err error) error {
	if errors.Is(err, bolterrors.ErrInvalidMapping) {
		return fmt.Errorf("raftboltdb: the file can't be used any more by this process: %w", vfs.Broken(err))
	}
	return err
}

// guard calls the function do. If do touches a page of the mapped file that the disk can't read,
// guard turns the memory fault into an error. A fault that occurs outside of do, while bbolt
// commits, still ends the process, because recovering there would leave bbolt's locks held.
func (s *BoltStore) guard(tx *bbolt.Tx, do func(*bbolt.Tx) error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		p := recover()
		if p == nil {
			return
		}
		fault, ok := p.(interface {
			runtime.Error
			Addr() uintptr
		})
		if !ok || fault.Addr()-s.db.Info().Data >= uintptr(tx.Size()) {
			panic(p) // not a fault in the mapped file
		}
		err = s.fail(fmt.Errorf("the disk can't read a page of the file: %w", syscall.EIO))
	}()
	return do(tx)
}
