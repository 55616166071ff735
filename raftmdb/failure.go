//go:build cgo

package raftmdb

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"syscall"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/vfs"
)

// This file decides what a store may do after a write or a read has failed.
//
// A write that fails on a full disk is harmless: LMDB has only written to unreferenced pages. After
// any other failed write the content of the disk is unknown, and the page cache may show data that
// was never stored. The store then fails every call and writes nothing until it is reopened (R16).

// errShortDespiteSpace reports a short write after which the disk passed a sync and had space. It
// counts as a broken disk if the transaction fails in this way twice.
var errShortDespiteSpace = fmt.Errorf("short write on a disk that has space: %w", syscall.EIO)

// write calls f in a transaction that is durable if write returns nil, and is rolled back
// otherwise. If the disk is full, write frees the reserved disk space and calls f again. All writes
// go through this method, except those that store log entries.
func (s *MDBStore) write(f func(txn) error) error {
	s.writing.Lock()
	defer s.writing.Unlock()
	err := s.transact(f)
	if isFull(err) && s.reserve.Give() {
		err = s.transact(f)
	}
	return err
}

// writeEntries runs a write transaction that stores log entries. It never uses the disk space
// reserved for term and vote.
func (s *MDBStore) writeEntries(logs []*raft.Log, f func(txn) error) error {
	s.writing.Lock()
	defer s.writing.Unlock()
	if err := s.ensureReserve(logs); err != nil {
		return err
	}
	return s.transact(f)
}

// ensureReserve returns an error if storing logs would leave no disk space for the term and vote.
// That space may be in the database's free pages or in the reserve file. ensureReserve checks the
// free pages before it tries to create the reserve file, because that attempt is slow on a full
// disk.
func (s *MDBStore) ensureReserve(logs []*raft.Log) error {
	if s.reserve.IsKept() {
		return nil
	}
	needed := reserveSize
	for _, l := range logs {
		needed += len(l.Data) + len(l.Extensions)
	}
	var enough bool
	// Uses the reader slot kept for the writer, so it never waits for readers.
	err := s.readInSlot(func(tx txn) (err error) {
		enough, err = tx.hasFreePages(uint64(needed/os.Getpagesize() + 1))
		return err
	})
	if err != nil || enough {
		return err
	}
	if err := s.reserve.Keep(); isFull(err) {
		return fmt.Errorf("raftmdb: refusing to store entries: the disk is too full to reserve space for the term and vote: %w", err)
	}
	return nil // ignore other disk errors here: the transaction will run into them too
}

// transact runs a write transaction, and marks the store as unusable if the disk is broken. The
// caller holds s.writing.
func (s *MDBStore) transact(f func(txn) error) error {
	err := s.run(s.commit, f)
	if errors.Is(err, errShortDespiteSpace) {
		err = s.run(s.commit, f) // the disk may have been full until just before the probe
	}
	if !vfs.IsBroken(err) {
		return err
	}
	s.mapped.Lock()
	defer s.mapped.Unlock()
	if s.unusable == nil {
		s.unusable = fmt.Errorf("%w; the state of the disk is unknown, so open the store again", err)
	}
	return s.unusable
}

// commit runs f in a durable write transaction, and classifies a system error as a full disk or a
// broken one.
func (s *MDBStore) commit(f func(txn) error) error {
	err := s.env.write(f)
	if err == nil && runtime.GOOS == "darwin" && s.env.flushes() {
		// F_FULLFSYNC: LMDB's plain fsync leaves the data in the drive's cache.
		err = s.dir.file.Sync()
	}
	number, ok := errors.AsType[syscall.Errno](err)
	if !ok {
		return err
	}
	return fmt.Errorf("raftmdb: writing to %s: %w", s.dir.data(), s.judge(err, number))
}

// leftByShortWrite exceeds the space that a full disk may have left after a short write. A file
// system may refuse each piece of a write as a whole, and those of ext4 have up to 2 MiB.
const leftByShortWrite = 4 << 20

// judge classifies err, the error of a failed write, as a broken disk or a full disk, and wraps it
// accordingly. number is err's errno. LMDB does not say whether a write or an fsync failed. To find
// out, judge syncs its own descriptor of the file. That works because the kernel reports a failed
// writeback once to every open descriptor.
func (s *MDBStore) judge(err error, number syscall.Errno) error {
	if s.dir.file.Sync() != nil {
		return vfs.Broken(err)
	}
	if number == syscall.EIO && !errors.Is(err, errPanic) {
		// LMDB also reports EIO for a short write on a full disk.
		size := reserveSize
		if errors.Is(err, errShortWrite) {
			size = leftByShortWrite
		}
		room := s.dir.probeSpace(size)
		if isFull(room) {
			return room
		}
		if room == nil && errors.Is(err, errShortWrite) {
			return vfs.Broken(errShortDespiteSpace)
		}
	}
	if isFull(err) {
		return err
	}
	return vfs.Broken(err)
}

// isFull reports whether a write failed because of a full disk, a quota or the limit on file size.
func isFull(err error) bool {
	return !vfs.IsBroken(err) && (errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) || errors.Is(err, syscall.EFBIG))
}

// guard calls f and returns an error if f causes a memory fault, which happens when the disk can't
// read a page of the mapped file. Only faults in Go code can be caught. A fault inside LMDB ends
// the process.
func guard(f func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		switch fault := recover().(type) {
		case nil:
		case interface {
			runtime.Error
			Addr() uintptr
		}:
			err = vfs.Broken(fmt.Errorf("raftmdb: reading a page has failed: %w", fault))
		default:
			panic(fault)
		}
	}()
	return f()
}
