package salvage

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"go.etcd.io/bbolt"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/boltfile"
	"github.com/hashicorp/raft/internal/layout"
)

// This file reads a log of github.com/hashicorp/raft-wal, for raftctl inspect. It changes no
// file.
//
// Such a log is a directory. Its Bolt file has the stable values and, as JSON, the list of
// segments. Each segment is a file that segment.go reads.

// ErrUndecided is wrapped by the error for a log that this package can't read, although the log may
// be intact.
var ErrUndecided = errors.New("only hashicorp/raft-wal can open this log")

// HashiWAL is a read-only log and stable store. It is not safe for concurrent use.
type HashiWAL struct {
	ReadOnly
	dir      string
	db       *boltfile.DB
	segments []hashiwalSegment // oldest first; the last segment is omitted if it is empty

	loaded  *hashiwalSegment // the segment whose entries are in memory
	entries [][]byte
	loadErr error // why only some entries of the loaded segment could be read
}

var (
	bucketMeta, keyMeta = []byte("wal-meta"), []byte("m")
	bucketStable        = []byte("stable")
)

// OpenHashiWAL opens the log in dir. The pages of the log's Bolt file must be intact. If a running server
// keeps the log locked for longer than timeout, Open returns bbolt's ErrTimeout.
func OpenHashiWAL(dir string, timeout time.Duration) (*HashiWAL, error) {
	db, err := boltfile.Open(filepath.Join(dir, layout.HashiWALName), 0, bbolt.Options{ReadOnly: true, Timeout: timeout})
	if err != nil {
		return nil, err
	}
	s := &HashiWAL{dir: dir, db: db}
	if err := s.listSegments(); err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return s, nil
}

// listSegments reads the list of segments, and finds the last entry of the segment that is still
// being appended to.
func (s *HashiWAL) listSegments() error {
	list, err := s.value(bucketMeta, keyMeta)
	if err != nil || list == nil {
		return err
	}
	var state struct{ Segments []hashiwalSegment }
	if err := json.Unmarshal(list, &state); err != nil {
		return fmt.Errorf("the list of segments in %s is damaged: %w", s.db.Path(), err)
	}
	for _, g := range state.Segments {
		if g.Codec != binaryCodec {
			return fmt.Errorf("%s has entries that were encoded with a custom codec (ID %d): %w", s.dir, g.Codec, ErrUndecided)
		}
		if !g.isSealed() {
			entries, err := g.read(s.dir)
			if err != nil {
				return err
			}
			g.MaxIndex = g.BaseIndex + uint64(len(entries)) - 1
			if g.MinIndex > g.BaseIndex && g.MaxIndex < g.MinIndex {
				return fmt.Errorf("%s is damaged or cut off before entry %d", g.path(s.dir), g.MaxIndex+1)
			}
		}
		if g.MaxIndex >= g.MinIndex {
			s.segments = append(s.segments, g)
		}
	}
	return nil
}

// value returns a value of the Bolt file, or nil if there is none.
func (s *HashiWAL) value(bucket, key []byte) (value []byte, err error) {
	err = s.db.View(func(tx *bbolt.Tx) error {
		b := tx.Bucket(bucket)
		if b == nil {
			return fmt.Errorf("%s has no bucket %s", s.db.Path(), bucket)
		}
		value = bytes.Clone(b.Get(key))
		return nil
	})
	return value, err
}

// FirstIndex returns the index of the oldest entry, or 0 if the log is empty.
func (s *HashiWAL) FirstIndex() (uint64, error) {
	if len(s.segments) == 0 {
		return 0, nil
	}
	return s.segments[0].MinIndex, nil
}

// LastIndex returns the index of the newest entry, or 0 if the log is empty.
func (s *HashiWAL) LastIndex() (uint64, error) {
	if len(s.segments) == 0 {
		return 0, nil
	}
	return s.segments[len(s.segments)-1].MaxIndex, nil
}

// GetLog reads an entry. It verifies the entry's whole segment, and keeps the segment in memory for
// the next call.
func (s *HashiWAL) GetLog(index uint64, e *raft.Log) error {
	i := slices.IndexFunc(s.segments, func(g hashiwalSegment) bool { return max(g.BaseIndex, g.MinIndex) <= index && index <= g.MaxIndex })
	if i < 0 {
		return raft.ErrLogNotFound
	}
	g := &s.segments[i]
	if s.loaded != g {
		s.loaded = g
		s.entries, s.loadErr = g.read(s.dir)
	}
	switch {
	case index-g.BaseIndex >= uint64(len(s.entries)) && s.loadErr != nil:
		return s.loadErr
	case index-g.BaseIndex >= uint64(len(s.entries)):
		return fmt.Errorf("%s is damaged or cut off before entry %d", g.path(s.dir), g.BaseIndex+uint64(len(s.entries)))
	case !decodeEntry(s.entries[index-g.BaseIndex], e) || e.Index != index:
		return fmt.Errorf("%s has invalid data where entry %d should be", g.path(s.dir), index)
	}
	return nil
}

// Get returns a stable value, or nil if there is none.
func (s *HashiWAL) Get(key []byte) ([]byte, error) { return s.value(bucketStable, key) }

// GetUint64 returns a stable value that is a number, or 0 if there is none.
func (s *HashiWAL) GetUint64(key []byte) (uint64, error) {
	value, err := s.Get(key)
	if err != nil || len(value) == 0 {
		return 0, err
	}
	if len(value) != 8 {
		return 0, fmt.Errorf("the value of %s is not an 8-byte number", key)
	}
	return binary.LittleEndian.Uint64(value), nil
}

// Close releases the lock on the log.
func (s *HashiWAL) Close() error { return s.db.Close() }
