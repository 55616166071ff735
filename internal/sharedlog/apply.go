package sharedlog

import (
	"errors"
	"fmt"
	"math"

	"github.com/hashicorp/raft/internal/wal"
)

// This file applies durable records to the in-memory index. That happens after each flush, and when
// the log is opened.

// replay updates the in-memory index with one record that was read from disk while the log is
// opened.
func (l *Log) replay(file *wal.Segment, h wal.Head, body []byte) error {
	l.needed = h.First
	switch h.Kind {
	case wal.KindState:
		if len(l.segments) > 0 && l.active().Salt != h.Index {
			return errors.New("this file and the one before it belong to different logs")
		}
		l.segments = append(l.segments, &segment{Segment: file, size: file.End + h.Size()})
		return nil
	case wal.KindOperations:
		return l.apply(h, body)
	default:
		return fmt.Errorf("the log contains a record of kind %d, which this version does not know", h.Kind)
	}
}

// checkComplete returns ErrCorrupt, wrapped, if a needed segment file or a group's log entry is
// missing after the log has been read from disk.
func (l *Log) checkComplete() error {
	if len(l.segments) > 0 && l.segments[0].Number > l.needed {
		return fmt.Errorf("%w: %s is missing", ErrCorrupt, wal.SegmentName(l.path, l.segments[0].Number-1))
	}
	for _, g := range l.groups {
		if index := g.firstMissing(); index < g.next {
			return fmt.Errorf("%w: no file in %s has entry %d of group %q", ErrCorrupt, l.path, index, g.name)
		}
	}
	return nil
}

// apply updates the in-memory index with the operations of a durable record. The record must be the
// next one in the last segment. The caller holds l.mu.
func (l *Log) apply(h wal.Head, body []byte) error {
	end := l.active().size + wal.HeadSize + int64(len(body))
	l.active().size += h.Size()
	for len(body) > 0 {
		op, name, rest, err := cutOperation(body)
		if err != nil {
			return err
		}
		g := l.groups[string(name)]
		if g == nil {
			g = newGroup(string(name))
			l.groups[g.name] = g
		}
		if err := l.applyOperation(g, op, end-int64(len(rest)+len(op.payload))); err != nil {
			return err
		}
		l.forgetIfUnused(g)
		body = rest
	}
	return nil
}

// applyOperation updates a group's in-memory bounds, entry positions or stable values with one
// stored operation, whose payload is at the given offset of the last segment.
func (l *Log) applyOperation(g *group, op operation, at int64) error {
	g.drop(0, op.first)
	g.drop(op.next, math.MaxUint64)
	visible := op.bounds
	if op.next > 0 {
		// The group may have deleted a prefix during the flush.
		visible.first = max(op.first, g.first)
	}
	if !visible.isValid() {
		return wal.ErrMisplaced
	}
	g.bounds = visible
	switch op.kind {
	case opBounds:
	case opEntries:
		return l.applyEntries(g, op, at)
	case opValues:
		g.setValues(l.active(), op.payload)
	default:
		return fmt.Errorf("the log contains an operation of kind %d, which this version does not know", op.kind)
	}
	return nil
}

// applyEntries adds the file positions of an operation's log entries to the group's in-memory
// index. Their own checksums are verified when they are read.
func (l *Log) applyEntries(g *group, op operation, at int64) error {
	l.frames = l.frames[:0]
	for b := op.payload; len(b) > 0; {
		size, ok := sizeOf(b, wal.FrameHead)
		if !ok {
			return errMalformed
		}
		l.frames = append(l.frames, wal.Place{At: uint32(at), Size: uint32(size)})
		b, at = b[size:], at+int64(size)
	}
	if n := uint64(len(l.frames)); n == 0 || op.index < op.first || op.index >= op.next || n > op.next-op.index {
		return wal.ErrMisplaced
	}
	g.put(run{l.active(), op.index, l.frames})
	return nil
}
