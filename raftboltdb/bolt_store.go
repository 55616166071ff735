package raftboltdb

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/boltfile"
	"github.com/hashicorp/raft/internal/reserve"
	"github.com/hashicorp/raft/internal/vfs"
	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

// ErrKeyNotFound is returned by [BoltStore.Get] and [BoltStore.GetUint64] for a missing key. Every
// version of raft recognizes it by its text.
var ErrKeyNotFound = errors.New("not found")

var (
	bucketLogs = []byte("logs")
	bucketConf = []byte("conf")
	bucketMeta = []byte("meta") // created on first use
	keyCommit  = []byte("commit")
)

// Options holds the settings with which [New] opens a store.
type Options struct {
	// Path is the database file. Its directory must exist. If the file does not exist, it is
	// created with mode 0600. While it is being created, its name has the suffix ".new". A relative
	// path is resolved once, by New, but BoltOptions.OpenFile gets it as it is.
	Path string

	// BoltOptions are passed to bbolt, and are not modified. Nil selects settings that suit a log:
	// the free list is a map and is kept in memory only. If BoltOptions is not nil, its zero fields
	// get bbolt's defaults, except that an empty FreelistType selects the map. BoltOptions.NoSync
	// and BoltOptions.NoStatistics have no effect.
	BoltOptions *bbolt.Options

	// NoSync skips the fsync of each transaction. A crash of the machine may then make the node
	// forget votes and entries that other servers rely on. Use it in tests, or call
	// [BoltStore.Sync] yourself.
	NoSync bool

	// MsgpackUseNewTimeFormat makes the store write [raft.Log.AppendedAt] in the newer of two
	// formats. The store reads both formats regardless of this setting.
	MsgpackUseNewTimeFormat bool
}

// BoltStore is a [raft.LogStore] and a [raft.StableStore] in a bbolt file. It is also a
// [raft.RangeLogStore], a [raft.CommitTrackingLogStore] and a [raft.BatchStableStore]. It is safe
// for concurrent use. Every call fails after Close. Every call also fails after a disk error,
// because the contents of the disk are unknown until the file is reopened.
type BoltStore struct {
	// db changes only in reopen, which holds both writing and replacing. Other code holds either.
	db        *boltfile.DB
	replacing sync.RWMutex

	// Immutable.
	options  bbolt.Options
	path     string
	pageSize int
	newTime  bool

	// reusesPages is true if the file system overwrites a free page of the file without needing
	// more disk space. It is immutable too.
	reusesPages bool

	// writing is held during a write transaction. It protects reserve and keys.
	writing sync.Mutex
	reserve *reserve.File // disk space for calls that must work on a full disk
	keys    keySum        // the sum of all keys of the log, for the seal

	// failure is the error that made the store unusable, or nil.
	failure atomic.Pointer[error]

	// staged is the commit index for the next StoreLogs, 0 if there is none.
	staged atomic.Uint64

	// batch is the buffer for the encoded entries of a transaction. Only the current write
	// transaction uses the buffer, and bbolt runs one write transaction at a time.
	batch []byte
}

var (
	_ raft.LogStore               = (*BoltStore)(nil)
	_ raft.RangeLogStore          = (*BoltStore)(nil)
	_ raft.CommitTrackingLogStore = (*BoltStore)(nil)
	_ raft.StableStore            = (*BoltStore)(nil)
	_ raft.BatchStableStore       = (*BoltStore)(nil)
)

// NewBoltStore opens or creates the store in the file at path, with default options.
func NewBoltStore(path string) (*BoltStore, error) {
	return New(Options{Path: path})
}

// New opens a store. If the file is already open, in this process or another, New waits for
// BoltOptions.Timeout and then fails with bbolt's ErrTimeout. If Timeout is 0, New waits ten
// seconds, and returns an error that wraps ErrTimeout and names the file. If the file is damaged,
// the error tells the operator what to do. Other errors from bbolt are returned unchanged.
func New(options Options) (*BoltStore, error) {
	bolt := boltOptions(options.BoltOptions)
	bolt.NoSync = options.NoSync
	absolute := vfs.Absolute(options.Path)
	if bolt.OpenFile == nil { // the caller's may accept only a relative path, as os.Root does
		options.Path = absolute
	}
	if err := create(options.Path, bolt); err != nil {
		return nil, err
	}
	db, keys, err := openDB(options.Path, bolt)
	if err != nil {
		return nil, err
	}
	db.AllocSize = growStep
	s := &BoltStore{
		db: db, keys: keys, options: *bolt, path: options.Path, pageSize: db.Info().PageSize, newTime: options.MsgpackUseNewTimeFormat,
		reusesPages: !vfs.SpaceOf(options.Path).CopiesOnWrite,
		reserve:     reserve.New(vfs.OS{FilePerm: fileMode}, absolute+reserved, reserveSize),
	}
	if err := s.prepare(); err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return s, nil
}

// emptyFile is the transaction ID of a file that bbolt has just initialized.
const emptyFile = 1

// reserved is the suffix of the file that reserves disk space.
const reserved = ".reserve"

// prepare creates the buckets "logs" and "conf" in a new file, and makes the file's directory entry
// durable. It returns an error if a previously used file lacks either bucket. It does not write to
// a file that has both buckets, because the disk may be full.
func (s *BoltStore) prepare() error {
	var missing []string
	transactions := 0
	err := s.view(func(tx *bbolt.Tx) error {
		for _, name := range [][]byte{bucketLogs, bucketConf} {
			if tx.Bucket(name) == nil {
				missing = append(missing, string(name))
			}
		}
		transactions = tx.ID()
		return nil
	})
	switch {
	case err != nil:
		return err
	case len(missing) == 0:
	case s.db.IsReadOnly():
		return fmt.Errorf("raftboltdb: %s has no bucket %s: %w", s.path, strings.Join(missing, " and "), bolterrors.ErrBucketNotFound)
	case len(missing) == 1 || transactions > emptyFile:
		// The file's first transaction creates both buckets.
		return damaged(s.path, errors.New("the file has lost either its log or its term and vote, or it was copied while in use"))
	default:
		err = s.update(func(tx *bbolt.Tx) error {
			_, err1 := tx.CreateBucket(bucketLogs)
			_, err2 := tx.CreateBucket(bucketConf)
			return errors.Join(err1, err2)
		})
	}
	if err != nil || s.db.NoSync || s.db.IsReadOnly() {
		return err
	}
	path, _ := filepath.EvalSymlinks(s.path) // On failure the path is used as given.
	return vfs.SyncParent(syncDir, cmp.Or(path, s.path))
}

// syncDir makes the name of a new file durable; bbolt syncs only the content. It is a variable so
// that a test can observe the call.
var syncDir = vfs.OS{}.SyncDir

// Close waits for all transactions and closes the file. It first writes a checksum of the term, the
// vote and the log indexes, so that the next New can detect damage to them; see the package
// documentation. Close does not read the log.
func (s *BoltStore) Close() error {
	if !s.options.ReadOnly {
		_ = s.seal() // the data is complete even if this checksum can't be written
	}
	s.writing.Lock()
	defer s.writing.Unlock()
	return s.db.Close()
}

// Sync makes everything written so far durable. It is only needed with [Options.NoSync].
func (s *BoltStore) Sync() error {
	s.writing.Lock()
	defer s.writing.Unlock()
	if failure := s.failure.Load(); failure != nil {
		return *failure
	}
	if err := s.db.Sync(); err != nil {
		return s.fail(err)
	}
	return nil
}

// Stats returns bbolt's statistics.
func (s *BoltStore) Stats() bbolt.Stats {
	s.replacing.RLock()
	defer s.replacing.RUnlock()
	return s.db.Stats()
}

// Set stores a value under a key. An empty key is an error.
func (s *BoltStore) Set(k, v []byte) error {
	return s.update(func(tx *bbolt.Tx) error {
		return putValue(tx.Bucket(bucketConf), k, v)
	})
}

// SetUint64 stores an unsigned integer under a key. It stores 8 bytes, big-endian.
func (s *BoltStore) SetUint64(key []byte, val uint64) error {
	return s.Set(key, uint64Bytes(val))
}

// SetAll stores several keys and their values atomically.
func (s *BoltStore) SetAll(values []raft.StableValue) error {
	return s.update(func(tx *bbolt.Tx) error {
		conf := tx.Bucket(bucketConf)
		for _, v := range values {
			val := v.Bytes
			if val == nil {
				val = uint64Bytes(v.Number)
			}
			if err := putValue(conf, v.Key, val); err != nil {
				return fmt.Errorf("%s: %w", v.Key, err)
			}
		}
		return nil
	})
}

// SetsAllOf returns the store itself, which lets a node write several values at once with SetAll;
// see [raft.BatchStableStore].
func (s *BoltStore) SetsAllOf() raft.StableStore { return s }

// Get returns the value stored under a key. It returns [ErrKeyNotFound] if the key is missing, and
// a nil slice if the value is empty.
func (s *BoltStore) Get(k []byte) ([]byte, error) {
	var val []byte
	err := s.view(func(tx *bbolt.Tx) error {
		v := tx.Bucket(bucketConf).Get(k)
		if v == nil {
			return ErrKeyNotFound
		}
		val = append(val, v...) // copy v, because it points into the memory-mapped file
		return nil
	})
	return val, err
}

// GetUint64 returns the integer stored under a key. For a missing key it returns [ErrKeyNotFound].
// A value of less than 8 bytes is an error.
func (s *BoltStore) GetUint64(key []byte) (uint64, error) {
	val, err := s.Get(key)
	if err != nil {
		return 0, err
	}
	if len(val) < 8 {
		return 0, fmt.Errorf("raftboltdb: the value of key %q is not a uint64: it has %d bytes instead of 8", key, len(val))
	}
	return binary.BigEndian.Uint64(val), nil
}

func uint64Bytes(v uint64) []byte { return binary.BigEndian.AppendUint64(nil, v) }
