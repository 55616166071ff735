//go:build cgo

package raftmdb

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/layout"
	"github.com/hashicorp/raft/internal/reserve"
	"github.com/hashicorp/raft/internal/vfs"
)

var (
	// ErrKeyNotFound is returned by [MDBStore.Get] and [MDBStore.GetUint64] for a missing key.
	// Every version of raft recognizes it by its text.
	ErrKeyNotFound = errors.New("not found")

	// ErrClosed is returned by every call after Close.
	ErrClosed = errors.New("raftmdb: the store is closed")

	// ErrLocked is returned when the directory to open is in use.
	ErrLocked = layout.ErrLMDBLocked
)

// defaultMapSize is the initial size of the memory map, as in raft-mdb.
const defaultMapSize = 128 << 20

// maxReaders limits concurrent read transactions; further readers wait. Each reader takes a slot in
// lock.mdb, and the file has one extra slot for the writer.
const maxReaders = 125

// The named databases, in the order of their handles in [MDBStore].
var databaseNames = [...]string{"logs", "conf", "meta"}

// MDBStore is a [raft.LogStore] and a [raft.StableStore] in an LMDB environment. It is also a
// [raft.RangeLogStore], a [raft.CommitTrackingLogStore] and a [raft.BatchStableStore]. It is safe
// for concurrent use.
type MDBStore struct {
	// Immutable.
	env              env
	logs, conf, meta database
	dir              *directory

	// staged is the commit index for the next StoreLogs, 0 if there is none.
	staged atomic.Uint64

	// writing is held throughout a call that writes. It guards reserve, the disk space for calls
	// that must work on a full disk, and buf, the buffer for one encoded entry.
	writing sync.Mutex
	reserve *reserve.File
	buf     []byte

	// readers is a semaphore with one element for each open read transaction.
	readers chan struct{}

	// mapped is held for reading during each transaction, and for writing while the file is mapped
	// or unmapped. It guards unusable, the error that every call returns once the store is closed
	// or has failed.
	mapped   sync.RWMutex
	unusable error
}

var (
	_ raft.LogStore               = (*MDBStore)(nil)
	_ raft.RangeLogStore          = (*MDBStore)(nil)
	_ raft.CommitTrackingLogStore = (*MDBStore)(nil)
	_ raft.StableStore            = (*MDBStore)(nil)
	_ raft.BatchStableStore       = (*MDBStore)(nil)
)

// NewMDBStore opens the store in the directory base/mdb, which is created if necessary. It returns
// [ErrLocked] if the directory is in use. The error for a damaged file says what to do. A relative
// base counts from the working directory at the time of the call.
func NewMDBStore(base string) (*MDBStore, error) { return NewMDBStoreWithSize(base, 0) }

// NewMDBStoreWithSize opens the store in base/mdb with an initial size of the memory map in bytes;
// 0 means 128 MiB. The size is not a limit: the map grows with the log, and a write that grows it
// waits for readers.
func NewMDBStoreWithSize(base string, maxSize uint64) (*MDBStore, error) {
	return open(base, maxSize, true)
}

// open opens a store. If sync is false the store never calls fsync.
func open(base string, mapSize uint64, sync bool) (*MDBStore, error) {
	if mapSize == 0 {
		mapSize = defaultMapSize
	}
	return openAt(filepath.Join(base, "mdb"), mapSize, sync)
}

// openAt opens the store whose files are directly in the directory path.
func openAt(path string, mapSize uint64, sync bool) (*MDBStore, error) {
	if err := checkLibrary(); err != nil {
		return nil, err
	}
	path = filepath.Clean(vfs.Absolute(path))
	dir, err := openDirectory(path, sync)
	if err != nil {
		return nil, err
	}
	s, err := openStore(dir, mapSize, sync)
	if err != nil {
		return nil, errors.Join(err, dir.close())
	}
	return s, nil
}

func openStore(dir *directory, mapSize uint64, sync bool) (*MDBStore, error) {
	if err := verify(dir.data()); err != nil {
		return nil, err
	}
	e, err := openEnv(dir.path, roundUp(mapSize), sync)
	if err == errCorrupted {
		return nil, damaged(dir.data(), err)
	} else if err != nil {
		return nil, fmt.Errorf("raftmdb: opening %s with a map of %d bytes: %w", dir.path, mapSize, err)
	}
	s := &MDBStore{env: e, dir: dir, readers: make(chan struct{}, maxReaders), reserve: reserve.New(osFiles, filepath.Join(dir.path, reserveFile), reserveSize)}
	if err := s.prepare(); err != nil {
		e.close()
		return nil, err
	}
	return s, nil
}

// roundUp rounds size up to whole pages.
func roundUp(size uint64) uint64 {
	page := uint64(os.Getpagesize())
	return (size + page - 1) / page * page
}

// prepare locks out other programs, opens the databases and verifies the checksum that the last
// Close wrote.
func (s *MDBStore) prepare() error {
	if err := s.dir.lockOthers(); err != nil {
		return err
	}
	if err := s.write(s.openDatabases); err != nil {
		return err
	}
	if err := s.read(s.checkSeal); err != nil {
		return damaged(s.dir.data(), err)
	}
	return nil
}

func (s *MDBStore) openDatabases(tx txn) error {
	// The first transaction creates "logs" and "conf". These databases may be missing only if that
	// transaction has not been committed, for example because of a crash.
	isFirst := tx.id() == 1
	for _, name := range databaseNames[:2] {
		if _, err := tx.open(name, false); err != nil && !isFirst {
			return damaged(s.dir.data(), lostDatabase(name))
		}
	}
	for i, db := range []*database{&s.logs, &s.conf, &s.meta} {
		var err error
		if *db, err = tx.open(databaseNames[i], true); err != nil {
			return fmt.Errorf("raftmdb: opening database %s in %s: %w", databaseNames[i], s.dir.data(), err)
		}
	}
	return nil
}

func lostDatabase(name string) error { return fmt.Errorf("the file has lost its database %q", name) }

// Close waits for all calls and closes the files. It first writes a checksum of the term, the vote
// and the log's first and last index, so that the next open can detect damage to them; see the
// package documentation. Close does not read the whole log.
func (s *MDBStore) Close() error {
	s.writing.Lock()
	defer s.writing.Unlock()
	_ = s.transact(s.seal) // the data is complete even if this checksum can't be written
	s.mapped.Lock()
	defer s.mapped.Unlock()
	if s.unusable == ErrClosed {
		return nil
	}
	s.unusable = ErrClosed
	s.env.close()
	return s.dir.close()
}

// read calls f in a read transaction. f may be called more than once.
func (s *MDBStore) read(f func(txn) error) error {
	s.readers <- struct{}{}
	defer func() { <-s.readers }()
	return s.readInSlot(f)
}

// readInSlot calls f in a read transaction, for a caller that already has a slot in LMDB's table of
// readers.
func (s *MDBStore) readInSlot(f func(txn) error) error {
	return guard(func() error { return s.run(s.env.read, f) })
}

// run runs a transaction. It retries with a larger memory map if the map was full, or if another
// process has written beyond the map's end.
func (s *MDBStore) run(transaction func(func(txn) error) error, f func(txn) error) error {
	for {
		err := s.runOnce(transaction, f)
		switch {
		case errors.Is(err, errMapFull):
			err = s.remap(2)
		case errors.Is(err, errMapResized):
			err = s.remap(0)
		default:
			return err
		}
		if err != nil {
			return err
		}
	}
}

func (s *MDBStore) runOnce(transaction func(func(txn) error) error, f func(txn) error) error {
	s.mapped.RLock()
	defer s.mapped.RUnlock()
	if s.unusable != nil {
		return s.unusable
	}
	return transaction(f)
}

// remap waits for all transactions to end, and then enlarges the memory map by the factor times. If
// times is 0, it uses the map size that is recorded in the file.
func (s *MDBStore) remap(times uint64) error {
	s.mapped.Lock()
	defer s.mapped.Unlock()
	if s.unusable != nil {
		return s.unusable
	}
	size := times * s.env.mapSize()
	// Check first that the new size can be mapped. LMDB unmaps the file before it maps it again,
	// and can't recover if the new mapping fails.
	if size > 0 {
		if err := s.dir.tryMap(size); err != nil {
			return fmt.Errorf("raftmdb: %s: mapping %d bytes: %w", s.dir.data(), size, err)
		}
	}
	if err := s.env.remap(size); err != nil {
		s.unusable = fmt.Errorf("raftmdb: %s is not mapped any more, open the store again: %w", s.dir.data(), err)
	}
	return s.unusable
}

// Set stores a value under a key. A key has 1 to 511 bytes.
func (s *MDBStore) Set(key, val []byte) error {
	return s.write(func(tx txn) error { return s.set(tx, key, val) })
}

// SetUint64 stores a number under a key. It stores 8 bytes, big-endian.
func (s *MDBStore) SetUint64(key []byte, val uint64) error {
	return s.Set(key, uint64Bytes(val))
}

// SetAll stores several keys and their values atomically.
func (s *MDBStore) SetAll(values []raft.StableValue) error {
	return s.write(func(tx txn) error {
		for _, v := range values {
			val := v.Bytes
			if val == nil {
				val = uint64Bytes(v.Number)
			}
			if err := s.set(tx, v.Key, val); err != nil {
				return err
			}
		}
		return nil
	})
}

// SetsAllOf returns the store itself, which lets a node write several values at once with SetAll;
// see [raft.BatchStableStore].
func (s *MDBStore) SetsAllOf() raft.StableStore { return s }

func (s *MDBStore) set(tx txn, key, val []byte) error {
	err := tx.put(s.conf, key, val)
	if err == errBadSize {
		return fmt.Errorf("raftmdb: the key has %d bytes, but must have 1 to %d: %w", len(key), maxKey, err)
	}
	return err
}

// Get returns the value stored under a key. It returns [ErrKeyNotFound] if the key is missing, and
// a nil slice if the value is empty.
func (s *MDBStore) Get(key []byte) ([]byte, error) {
	var val []byte
	err := s.read(func(tx txn) error {
		v, err := tx.get(s.conf, key)
		val = append([]byte(nil), v...) // v points into the memory-mapped file
		return err
	})
	if err == errNotFound || err == errBadSize {
		return nil, ErrKeyNotFound
	}
	return val, err
}

// GetUint64 returns the number stored under a key. For a missing key it returns [ErrKeyNotFound]. A
// value of less than 8 bytes is an error.
func (s *MDBStore) GetUint64(key []byte) (uint64, error) {
	val, err := s.Get(key)
	if err != nil {
		return 0, err
	}
	if len(val) < 8 {
		return 0, fmt.Errorf("raftmdb: the value of key %q is not a uint64: it has %d bytes instead of 8", key, len(val))
	}
	return binary.BigEndian.Uint64(val), nil
}

func uint64Bytes(v uint64) []byte { return binary.BigEndian.AppendUint64(nil, v) }
