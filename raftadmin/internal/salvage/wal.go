// Package salvage reads the intact parts of a damaged log, for raftctl inspect and raftctl recover.
// It changes no file.
package salvage

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/vfs"
	"github.com/hashicorp/raft/internal/wal"
)

// This file reads a raftwal directory that is too damaged for raftwal to open. Each record and each
// entry has a checksum that covers its position, so the records after a damaged one can be found
// and trusted.

const walMagic = "raftwal1"

// WAL is a read-only store with the intact entries and the last intact stable values of a raftwal
// directory. It is not safe for concurrent use.
type WAL struct {
	ReadOnly
	first, next uint64  // the log's index range [first, next), according to the last intact record
	entries     []place // the intact entries, by index
	values      map[string][]byte

	// hasGap is true if records were lost after the last entry that was read. The lost records may
	// have replaced that entry.
	hasGap bool

	loaded  *segment // the file whose content is in memory
	content []byte
}

// segment is a file of the log.
type segment struct {
	name string
	salt uint64
}

// place locates an intact entry.
type place struct {
	index, term uint64
	segment     *segment
	at          int
}

// ReadWAL scans the segments in a directory.
func ReadWAL(dir string) (*WAL, error) {
	files, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	w := &WAL{values: map[string][]byte{}}
	// The previous segment's number, and the offset at which its last record ends.
	var before wal.Header
	for _, f := range files {
		if filepath.Ext(f.Name()) != wal.Suffix {
			continue
		}
		g := &segment{name: filepath.Join(dir, f.Name())}
		if err := w.load(g); vfs.IsUnreadable(err) {
			return nil, err
		}
		h, ok := wal.ParseHeader(w.content, walMagic)
		// The segment header is damaged, so take the salt from the first record's head.
		if !ok && len(w.content) >= wal.HeaderSize+wal.HeadSize {
			h.Salt = binary.LittleEndian.Uint64(w.content[wal.HeaderSize+wal.HeadSize-8:])
		}
		g.salt = h.Salt
		w.hasGap = w.hasGap || h.Number != before.Number+1 || h.PrevEnd != before.PrevEnd
		end, goesOn := w.scan(g)
		if !goesOn {
			break
		}
		before = wal.Header{Number: h.Number, PrevEnd: uint64(end)}
	}
	return w, nil
}

func (w *WAL) load(g *segment) (err error) {
	if w.loaded != g {
		w.loaded = nil
		if w.content, err = os.ReadFile(g.name); err == nil {
			w.loaded = g
		}
	}
	return err
}

// scan applies the intact records of the loaded segment, and returns the offset at which the last
// one ends. goesOn is false if a record contradicts the earlier records.
func (w *WAL) scan(g *segment) (end int, goesOn bool) {
	end = wal.HeaderSize
	for at := end; at < len(w.content); {
		h, err := wal.ParseHead(w.content[at:], g.salt, int64(at))
		if err != nil {
			at += wal.Alignment
			continue
		}
		w.hasGap = w.hasGap || at != end
		if !w.apply(g, h, at) {
			return end, false
		}
		at += int(h.Size())
		end = at
	}
	return end, true
}

// apply updates the store with the record at the offset at. It returns false if the record's log
// index is lower than the index that the earlier records have reached. In that case either a
// truncation record was lost, or the file belongs to another log.
func (w *WAL) apply(g *segment, h wal.Head, at int) bool {
	record := w.content[at:min(len(w.content), at+wal.HeadSize+int(h.Length))]
	switch h.Kind {
	case wal.KindState:
		if h.Index < w.next || !w.addValues(h, record) {
			return false
		}
		w.next = h.Index
	case wal.KindValues:
		w.addValues(h, record)
	case wal.KindEntries:
		if h.Index < w.next {
			return false
		}
		w.addEntries(g, h, record[wal.HeadSize:], at+wal.HeadSize)
		w.first, w.next = cmp.Or(w.first, h.First, h.Index), h.Index+uint64(h.Sum)
	case wal.KindTruncate:
		i, _ := w.find(h.Index)
		w.entries, w.next = w.entries[:i], h.Index
		if h.Index <= max(w.first, h.First) {
			w.entries, w.first, w.next = nil, 0, 0
		}
	}
	if w.next > 0 {
		w.first = max(w.first, h.First)
	}
	return true
}

// addValues adds the stable values of a record, if they are intact. It returns false if they belong
// to a different server.
func (w *WAL) addValues(h wal.Head, record []byte) bool {
	sealed, values := h, map[string][]byte{}
	if sealed.Seal(record); sealed != h || wal.ParseValues(record[wal.HeadSize:], values) != nil {
		return true
	}
	if own, other := w.values["ServerID"], values["ServerID"]; own != nil && other != nil && !slices.Equal(own, other) {
		return false
	}
	maps.Copy(w.values, values)
	return true
}

// addEntries adds the intact entries of a record whose body is at an offset.
//
// If records were lost between two consecutive entries, the lost records may have replaced the
// earlier entry. So the later entry is added only if both entries have the same term. Otherwise the
// usable part of the log ends with the earlier entry.
func (w *WAL) addEntries(g *segment, h wal.Head, body []byte, at int) {
	for index := h.Index; index < h.Index+uint64(h.Sum) && len(body) >= wal.FrameHead; index++ {
		var e raft.Log
		if g.decode(body, index, &e) == nil {
			i, hasPrevious := w.find(index - 1)
			if !w.hasGap || !hasPrevious || w.entries[i].term == e.Term {
				w.entries = append(w.entries, place{index, e.Term, g, at})
			}
			w.hasGap = false
		}
		size := int(min(wal.FrameHead+uint64(binary.LittleEndian.Uint32(body)), uint64(len(body))))
		body, at = body[size:], at+size
	}
}

// decode verifies and decodes the entry at the start of b.
func (g *segment) decode(b []byte, index uint64, e *raft.Log) error {
	content, _, err := wal.CutFrame(b, index, g.salt)
	if err != nil {
		return err
	}
	return wal.ParseEntry(content, index, e)
}

func (w *WAL) find(index uint64) (i int, isIntact bool) {
	return slices.BinarySearchFunc(w.entries, index, func(p place, index uint64) int { return cmp.Compare(p.index, index) })
}

// FirstIndex returns the index of the oldest entry, intact or not.
func (w *WAL) FirstIndex() (uint64, error) { return w.first, nil }

// LastIndex returns the log's last index according to the intact records, even if the entry at that
// index is damaged.
func (w *WAL) LastIndex() (uint64, error) { return max(w.next, 1) - 1, nil }

var errDamaged = errors.New("the entry is damaged or missing in the files")

// GetLog reads an intact entry.
func (w *WAL) GetLog(index uint64, e *raft.Log) error {
	i, isIntact := w.find(index)
	if !isIntact {
		if index < w.first || index >= w.next {
			return raft.ErrLogNotFound
		}
		return errDamaged
	}
	p := w.entries[i]
	if err := w.load(p.segment); err != nil {
		return err
	}
	if p.at > len(w.content) {
		return errDamaged
	}
	return p.segment.decode(w.content[p.at:], index, e)
}

// Keys returns the keys of all stable values.
func (w *WAL) Keys() []string { return slices.Sorted(maps.Keys(w.values)) }

// Get returns a stable value.
func (w *WAL) Get(key []byte) ([]byte, error) {
	if value, ok := w.values[string(key)]; ok {
		return value, nil
	}
	return nil, errors.New("not found") // package raft recognizes the text
}

// GetUint64 returns a stable value that is a number.
func (w *WAL) GetUint64(key []byte) (uint64, error) {
	value, err := w.Get(key)
	if err != nil {
		return 0, err
	}
	if len(value) != 8 {
		return 0, fmt.Errorf("the value of %s is not an 8-byte number", key)
	}
	return binary.BigEndian.Uint64(value), nil
}
