package sharedlog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/hashicorp/raft/internal/vfs"
	"github.com/hashicorp/raft/internal/wal"
)

// This file empties and removes the oldest segment. The flusher (see flush.go) does all the
// reading, writing and index updates itself. So no truncation or vote can happen between reading
// live data and writing the copy.

const (
	minSegments = 4 // no live data is copied while the log is smaller than this many segments

	// graceSegments is how many segments the log may grow by while cleaning waits for requested
	// snapshots.
	graceSegments = 2

	// A group whose entries fill more than 1/largeShare of a segment is asked to take a snapshot.
	largeShare = 64

	// readCost is how many bytes each disk read counts as. Live data is copied out of an old
	// segment in steps, and each step has a budget of bytes. If reads were free, a step that copies
	// scattered entries could block all groups for tens of thousands of reads.
	readCost = 1 << 10

	// unreadableAfter is how long reads of the oldest segment must keep failing before the
	// unreadable entries are treated as damaged. The log would otherwise grow without bound.
	unreadableAfter = time.Minute
)

// cleaning tracks the progress of copying the live data out of the oldest segment, so that its file
// can be removed.
type cleaning struct {
	of     *segment
	groups []*group // the groups that may still have live data in the segment
	asked  bool     // some groups were asked to take a snapshot
	failed bool     // a failure was logged

	// failingSince is when reads of the segment began to fail; zero if the last step could read
	// everything.
	failingSince time.Time
}

// oldestNeeded returns the sequence number of the oldest segment file with data that a group still
// needs, or else of the newest file.
func (l *Log) oldestNeeded() uint64 {
	for _, s := range l.segments {
		if s.live > 0 {
			return s.Number
		}
	}
	return l.active().Number
}

// removeOld removes the segment files that are no longer needed according to the last durable
// record.
func (l *Log) removeOld() {
	for l.segments[0].Number < l.needed {
		l.mu.Lock()
		l.segments = l.segments[1:]
		l.mu.Unlock()
		l.dir.RetireOldest(!l.space.isFull && !l.isTight.Load())
	}
}

// needsCleaning reports whether the oldest segment should be emptied or removed now.
func (l *Log) needsCleaning() bool {
	if l.mustPurge() {
		return true
	}
	if len(l.segments) < 2 {
		return false
	}
	size, live := l.usage()
	limit := max(minSegments*l.options.SegmentSize, 2*live)
	if l.cleaning.of == l.segments[0] && l.cleaning.asked {
		limit += graceSegments * l.options.SegmentSize
	}
	if l.isTight.Load() {
		limit = min(limit, live+live/3+l.options.SegmentSize)
	}
	return size > limit || l.segments[0].live == 0
}

// mustPurge reports whether segments are to be emptied until no damaged one is left. That begins
// when a damaged group is removed, so that the report of the damage ends with its repair.
func (l *Log) mustPurge() bool {
	return l.purges.Load() && !l.isTight.Load() && slices.ContainsFunc(l.segments, func(s *segment) bool { return s.IsMended })
}

// clean copies some live data from the oldest segment to the end of the log, if that segment is due
// to be removed. written is the number of bytes that the groups have just stored. clean copies more
// when written is larger, so that cleaning keeps up with the growth of the log.
func (l *Log) clean(written int64) error {
	if !l.needsCleaning() {
		l.cleaningErr.Store(nil)
		return nil
	}
	if len(l.segments) == 1 { // the segment to purge is the active one
		return l.roll()
	}
	if l.planCleaning(); !l.needsCleaning() {
		return nil
	}
	err := l.cleanStep(min(2*written, maxFlush))
	if vfs.IsFull(err) && l.reclaim() {
		return nil
	}
	if err == nil {
		l.cleaningErr.Store(nil)
	} else {
		growth := fmt.Errorf("the oldest file of the shared log can't be emptied: %w", err)
		l.cleaningErr.Store(&growth)
	}
	if err != nil && l.dir.Err() == nil && !l.cleaning.failed {
		l.cleaning.failed = true
		l.logLater(func() {
			l.options.Logger.Warn("failed to empty the oldest segment of the shared log, which grows until that succeeds", "error", err)
		})
	}
	return err
}

// CleaningError returns why the latest attempt to empty the oldest segment failed, or nil.
func (l *Log) CleaningError() error {
	if err := l.cleaningErr.Load(); err != nil {
		return *err
	}
	return nil
}

// planCleaning lists the groups with live data in the oldest segment. It asks the groups that have
// a lot of data there to take a snapshot. It does this only once for each segment.
func (l *Log) planCleaning() {
	oldest := l.segments[0]
	if l.cleaning.of == oldest {
		return
	}
	l.cleaning = cleaning{of: oldest}
	var large []string
	l.mu.Lock()
	for _, g := range l.groups {
		var size int64
		for _, r := range g.runs {
			if r.in == oldest {
				size += totalSize(r.frames)
			}
		}
		if size > 0 || g.home == oldest {
			l.cleaning.groups = append(l.cleaning.groups, g)
		}
		if size > l.options.SegmentSize/largeShare && g.open && l.options.NeedsSnapshot != nil {
			large = append(large, g.name)
		}
	}
	l.mu.Unlock()
	l.cleaning.asked = len(large) > 0
	for _, name := range large {
		l.options.NeedsSnapshot(name, false)
	}
}

// cleanStep copies live data from the oldest segment into one new record at the end of the log. It
// copies about budget bytes; a small budget is raised to a minimum. If no live data is left,
// cleanStep writes an empty record whose header declares the segment obsolete, so that the segment
// is removed.
func (l *Log) cleanStep(budget int64) error {
	m := mover{from: l.cleaning.of, record: l.newRecord(), budget: max(budget, min(maxShare, l.options.SegmentSize/2))}
	groups := l.cleaning.groups
	if m.from.live == 0 {
		return l.writeRecord(m.record)
	}
	since := l.cleaning.failingSince
	m.givesUp = !since.IsZero() && time.Since(since) >= unreadableAfter
	err := m.from.ReadNow(func(f io.ReaderAt) error {
		for ; len(groups) > 0; groups = groups[1:] {
			l.mu.Lock()
			g := *groups[0] // a shallow copy is safe: only the flusher changes the group's runs
			l.mu.Unlock()
			if err := m.move(f, &g); err != nil {
				if vfs.ShowsDamage(err) {
					l.noteUnreadable()
				}
				return err
			}
			if m.budget <= 0 {
				break
			}
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("shared log: reading %s: %w", m.from.Name, err)
	}
	if err := l.writeRecord(m.record); err != nil {
		return err
	}
	l.cleaning.groups = groups
	if len(m.lost) == 0 {
		l.cleaning.failingSince = time.Time{}
	}
	for _, name := range slices.Compact(m.lost) {
		l.logLater(func() {
			l.options.Logger.Error("entries of a group cannot be read from the shared log, and count as damaged from now on", "group", name, "file", m.from.Name)
		})
	}
	return nil
}

// noteUnreadable records a failed read of the oldest segment. After the first failure it asks for
// snapshots, which may make the entries obsolete. It asks all groups that still have entries there,
// because the step has not tried to read those of the others, and they get no further minute.
func (l *Log) noteUnreadable() {
	if !l.cleaning.failingSince.IsZero() {
		return
	}
	l.cleaning.failingSince = time.Now()
	var names []string
	l.mu.Lock()
	for _, g := range l.cleaning.groups {
		if g.open && l.options.NeedsSnapshot != nil && slices.ContainsFunc(g.runs, func(r run) bool { return r.in == l.cleaning.of }) {
			names = append(names, g.name)
		}
	}
	l.mu.Unlock()
	for _, name := range names {
		l.options.NeedsSnapshot(name, true)
	}
}

// mover builds one record of live data copied from the oldest segment, so that the segment can be
// removed.
type mover struct {
	from   *segment
	record []byte
	budget int64 // bytes that may still be added

	// If givesUp is true, an unreadable entry is replaced by zeros, which count as a damaged entry.
	givesUp bool

	lost []string // the group of each entry that could not be read
}

// move copies a group's live entries and stable values from the old segment into the new record,
// until the budget of bytes is used up.
func (m *mover) move(f io.ReaderAt, g *group) error {
	if g.home == m.from {
		m.record = operation{kind: opValues, bounds: g.bounds, payload: g.values}.append(m.record, g.name)
		m.budget -= g.overhead() + int64(len(g.values))
	}
	for _, r := range g.runs {
		switch {
		case r.in != m.from || m.budget <= 0:
		case r.next() <= g.first: // the entries are deleted, but the deletion is not durable yet
			m.record = operation{kind: opBounds, bounds: g.bounds}.append(m.record, g.name)
		default:
			index := max(r.index, g.first)
			m.record = operation{kind: opEntries, bounds: g.bounds, index: index}.append(m.record, g.name)
			if err := m.copyFrames(f, g.name, r.frames[index-r.index:]); err != nil {
				return err
			}
		}
	}
	return nil
}

// copyFrames copies encoded entries (frames) from the old segment into the new record, as the
// payload of the record's last operation. It copies as many as the budget allows, and at least one.
//
// The frames' checksums are copied without being verified. So a damaged entry does not stop the
// cleaning, and its group still gets an error when reading that entry. The frames' lengths are
// taken from the in-memory index, because a damaged length from the disk would make the whole
// record malformed.
func (m *mover) copyFrames(f io.ReaderAt, group string, frames []wal.Place) error {
	n := 0
	for ; n < len(frames) && m.budget > 0; n++ {
		m.budget -= int64(frames[n].Size)
		if n == 0 || !isNear(frames[n-1], frames[n]) {
			m.budget -= readCost
		}
	}
	start := len(m.record)
	if err := m.read(f, group, frames[:n]); err != nil {
		return err
	}
	b := m.record[start:]
	for _, p := range frames[:n] {
		binary.LittleEndian.PutUint32(b, p.Size-wal.FrameHead)
		b = b[p.Size:]
	}
	sealPayload(m.record, start)
	return nil
}

// read appends frames of the old segment to the record. If m.givesUp is set, each unreadable frame
// is replaced by zeros, which fail the frame's checksum and so count as a damaged entry. A read that
// the system has merely refused gives nothing up.
func (m *mover) read(f io.ReaderAt, group string, frames []wal.Place) error {
	record, err := appendFrames(m.record, f, frames)
	switch {
	case err == nil:
		m.record = record
	case !m.givesUp || !vfs.ShowsDamage(err):
		return err
	case len(frames) == 1:
		m.record, m.lost = append(m.record, make([]byte, frames[0].Size)...), append(m.lost, group)
	default:
		return errors.Join(m.read(f, group, frames[:len(frames)/2]), m.read(f, group, frames[len(frames)/2:]))
	}
	return nil
}
