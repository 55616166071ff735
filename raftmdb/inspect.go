//go:build cgo

package raftmdb

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/layout"
	"github.com/hashicorp/raft/internal/vfs"
)

// This file opens a store for the commands inspect and recover of package raftadmin.

func init() {
	layout.OpenLMDB = func(dir string, readOnly bool) (layout.LMDBStore, error) {
		if readOnly {
			return openReadOnly(dir)
		}
		return openAt(dir, defaultMapSize, true)
	}
}

// readOnlyStore reads an environment without creating or changing a file, not even lock.mdb. It
// must not be used after Close.
type readOnlyStore struct {
	reader
	env env
	dir *os.File // holds a shared flock, which keeps an MDBStore from opening the directory
}

// reader is the read-only subset of a store's methods.
type reader interface {
	FirstIndex() (uint64, error)
	LastIndex() (uint64, error)
	GetLog(index uint64, log *raft.Log) error
	Get(key []byte) ([]byte, error)
	GetUint64(key []byte) (uint64, error)
}

// openReadOnly opens the environment in the directory path. It detects the same damage as
// [NewMDBStore].
func openReadOnly(path string) (*readOnlyStore, error) {
	if err := checkLibrary(); err != nil {
		return nil, err
	}
	dir, err := lockDir(path, syscall.LOCK_SH)
	if err != nil {
		return nil, err
	}
	data := filepath.Join(path, dataFile)
	if err = checkUnused(path); err == nil {
		err = verify(data)
	}
	if err != nil {
		return nil, errors.Join(err, vfs.UnlockAndClose(dir))
	}
	e, err := openEnvReadOnly(path)
	if err == errCorrupted {
		return nil, errors.Join(damaged(data, err), vfs.UnlockAndClose(dir))
	} else if err != nil {
		return nil, errors.Join(fmt.Errorf("raftmdb: opening %s: %w", path, err), vfs.UnlockAndClose(dir))
	}
	s := &readOnlyStore{env: e, dir: dir}
	if err := guard(func() error { return e.readAndKeepDatabases(s.openDatabases) }); err != nil {
		return nil, errors.Join(damaged(data, err), s.Close())
	}
	return s, nil
}

// checkUnused returns ErrLocked if another LMDB program has the environment in path open. It can't
// keep such a program from starting later: that would need a write lock on lock.mdb, which a
// read-only store does not open for writing. The caller must hold the directory's flock, because
// closing lock.mdb would drop the locks of an MDBStore in this process.
func checkUnused(path string) error {
	f, err := os.Open(filepath.Join(path, lockFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("raftmdb: %w", err)
	}
	defer f.Close()
	first := syscall.Flock_t{Type: syscall.F_WRLCK, Whence: io.SeekStart, Len: 1}
	if err := syscall.FcntlFlock(f.Fd(), syscall.F_GETLK, &first); err != nil {
		return lockError(path, err)
	}
	if first.Type != syscall.F_UNLCK {
		return lockError(path, syscall.EAGAIN)
	}
	return nil
}

// openDatabases sets s.reader and verifies the checksum that the last Close wrote.
func (s *readOnlyStore) openDatabases(tx txn) (err error) {
	if tx.id() == 0 { // a crash prevented the first transaction, so the store is empty
		s.reader = raft.NewInmemStore()
		return nil
	}
	m := &MDBStore{env: s.env, readers: make(chan struct{}, maxReaders)}
	s.reader = m
	for i, db := range []*database{&m.logs, &m.conf} {
		if *db, err = tx.open(databaseNames[i], false); err != nil {
			return lostDatabase(databaseNames[i])
		}
	}
	switch m.meta, err = tx.open(databaseNames[2], false); err {
	case nil:
		return m.checkSeal(tx)
	case errNotFound:
		// The database "meta" is missing, so the file comes from raft-mdb and has no checksum.
		return nil
	default:
		return err
	}
}

func (s *readOnlyStore) Close() error {
	s.env.close()
	return vfs.UnlockAndClose(s.dir)
}

var errReadOnly = errors.New("raftmdb: the store is open for reading only")

func (*readOnlyStore) StoreLog(*raft.Log) error       { return errReadOnly }
func (*readOnlyStore) StoreLogs([]*raft.Log) error    { return errReadOnly }
func (*readOnlyStore) DeleteRange(_, _ uint64) error  { return errReadOnly }
func (*readOnlyStore) Set(_, _ []byte) error          { return errReadOnly }
func (*readOnlyStore) SetUint64([]byte, uint64) error { return errReadOnly }
