package raftwal

import (
	"fmt"
	"io"
	"slices"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/wal"
)

// This file reads entries.

// GetLog reads the entry at an index, or returns [raft.ErrLogNotFound] if there is none. The caller
// owns Data and Extensions. If GetLog fails, log is unchanged.
func (s *Store) GetLog(index uint64, log *raft.Log) error {
	p, err := s.readPiece(index, index, piece{})
	if err != nil {
		return err
	}
	if err := p.entry(0, log); err != nil {
		return s.noteFailedRead(err)
	}
	return nil
}

// ReadLogs calls visit with the entries from index first to index last, in order, until visit
// returns false. A slow visit does not block writes.
func (s *Store) ReadLogs(first, last uint64, visit func(*raft.Log) bool) error {
	var p piece
	var e raft.Log
	for first <= last {
		var err error
		if p, err = s.readPiece(first, last, p); err != nil {
			return err
		}
		for i := range p.frames {
			if err := p.entry(i, &e); err != nil {
				return s.noteFailedRead(err)
			}
			if !visit(&e) {
				return nil
			}
		}
		first += uint64(len(p.frames))
	}
	return nil
}

// ReadsLogsOf returns the store itself, which lets a node read ranges of entries with ReadLogs; see
// [raft.RangeLogStore].
func (s *Store) ReadsLogsOf() raft.LogStore { return s }

// piece is the result of one read from a segment: consecutive entries and the bytes between them.
type piece struct {
	// g is the segment that was read; only its name and salt are used, because its file may have
	// been closed.
	g *segment

	index  uint64 // the log index of the first entry
	frames []wal.Place
	buf    []byte // the bytes read, from the first frame on
}

// pieceSize limits the bytes of entries that are read in one step, unless a single entry is larger.
const pieceSize = 256 << 10

// readPiece reads the entry at index and, in the same read, some of the following entries, but none
// beyond last. It reuses the buffers of old.
func (s *Store) readPiece(index, last uint64, old piece) (piece, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	switch {
	case s.closed:
		return piece{}, ErrClosed
	case index < s.first || index >= s.next || index == 0:
		return piece{}, raft.ErrLogNotFound
	}
	g := s.holder(index)
	frames := g.frames[index-g.base : min(last, g.next()-1)-g.base+1]
	n := 1
	for n < len(frames) && frames[n].End()-frames[0].At <= pieceSize {
		n++
	}
	p := piece{g: g, index: index, frames: append(old.frames[:0], frames[:n]...)}
	size := int(frames[n-1].End() - frames[0].At)
	p.buf = slices.Grow(old.buf[:0], size)[:size]
	err := g.Read(func(f io.ReaderAt) error {
		_, err := f.ReadAt(p.buf, int64(frames[0].At))
		return err
	})
	if err != nil {
		return piece{}, s.noteFailedRead(g.UnlessRecycled(fmt.Errorf("raftwal: reading entry %d: %w", index, err)))
	}
	return p, nil
}

// entry verifies and decodes the i-th log entry of the read buffer into log, which then aliases the
// buffer.
func (p *piece) entry(i int, log *raft.Log) error {
	index, at := p.index+uint64(i), p.frames[i]
	return p.g.Decode(p.buf[at.At-p.frames[0].At:], at, index, p.g.Salt, log)
}
