package sharedlog

import (
	"fmt"
	"io"
	"slices"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/wal"
)

// GetLog reads the entry at index into log, or returns [raft.ErrLogNotFound] if there is none. The
// caller owns log.Data and log.Extensions. After an error, *log is unchanged.
func (s *Store) GetLog(index uint64, log *raft.Log) error {
	var p piece
	if err := s.readPiece(index, index, &p); err != nil {
		return err
	}
	return p.in.Decode(p.buf, p.frames[0], index, s.group.salt, log)
}

// ReadLogs calls visit with the entries first to last, in order, until visit returns false. A slow
// visit blocks neither writes nor other readers.
func (s *Store) ReadLogs(first, last uint64, visit func(*raft.Log) bool) error {
	var p piece
	var e raft.Log
	for index := first; index <= last; {
		if err := s.readPiece(index, last, &p); err != nil {
			return err
		}
		b := p.buf
		for _, frame := range p.frames {
			if err := p.in.Decode(b, frame, index, s.group.salt, &e); err != nil || !visit(&e) {
				return err
			}
			b, index = b[frame.Size:], index+1
		}
	}
	return nil
}

// ReadsLogsOf returns the store itself, which lets a node read ranges of entries with ReadLogs; see
// [raft.RangeLogStore].
func (s *Store) ReadsLogsOf() raft.LogStore { return s }

// piece is a read buffer with consecutive encoded log entries from one segment file.
type piece struct {
	in     *segment
	frames []wal.Place
	buf    []byte // the frames, without the bytes that lie between them in the file
	limit  int    // the most bytes that the last piece could have; 0 before the first
}

const (
	// A reader may stop long before its last index. So the first piece is small, and each further
	// one is twice as large: little is read in vain.
	firstPieceSize = 16 << 10

	pieceSize = 256 << 10 // bounds the bytes of a piece and of one read, unless an entry is larger

	// pieceEntries is the maximum number of entries in a piece. It limits how long a read keeps the
	// segment from being closed.
	pieceEntries = 1024
)

// readPiece reads encoded log entries from disk into p, reusing p's memory. It reads the entry at
// index and possibly some later ones, but none beyond last.
func (s *Store) readPiece(index, last uint64, p *piece) error {
	for {
		if err := s.locate(index, last, p); err != nil {
			return err
		}
		err := p.in.Read(func(f io.ReaderAt) (err error) {
			p.buf, err = appendFrames(p.buf[:0], f, p.frames)
			return err
		})
		if err == nil {
			return nil
		}
		// ErrRetired means that the entries were just moved or deleted: look them up again.
		if err != wal.ErrRetired {
			return p.in.UnlessRecycled(fmt.Errorf("shared log: reading entry %d of group %q: %w", index, s.group.name, err))
		}
	}
}

// locate looks up the segment and the file positions of the entries from index on, up to last or
// the size limit of one read, and stores them in p.
func (s *Store) locate(index, last uint64, p *piece) error {
	s.log.mu.Lock()
	defer s.log.mu.Unlock()
	g := s.group
	switch {
	case s.isClosed():
		return ErrClosed
	case index < g.first || index >= g.next:
		return raft.ErrLogNotFound
	}
	r := g.runs[g.find(index)]
	frames := r.frames[index-r.index : min(last, r.next()-1)-r.index+1]
	p.limit = min(max(2*p.limit, firstPieceSize), pieceSize)
	n, size := 1, frames[0].Size
	for ; n < min(len(frames), pieceEntries) && int(size+frames[n].Size) <= p.limit; n++ {
		size += frames[n].Size
	}
	p.in, p.frames = r.in, append(p.frames[:0], frames[:n]...)
	return nil
}

// isNear reports whether at most 4 KiB separate two entries in a file, so that one read is cheaper
// than two.
func isNear(a, b wal.Place) bool { return b.At-a.End() <= 4<<10 }

// appendFrames reads the encoded log entries at the given ascending positions of f, and appends
// them to b without the bytes between them.
func appendFrames(b []byte, f io.ReaderAt, frames []wal.Place) ([]byte, error) {
	for len(frames) > 0 {
		n, start := 1, frames[0].At
		for n < len(frames) && isNear(frames[n-1], frames[n]) && frames[n].End()-start <= pieceSize {
			n++
		}
		size := int(frames[n-1].End() - start)
		b = slices.Grow(b, size)
		span := b[len(b):][:size]
		if _, err := f.ReadAt(span, int64(start)); err != nil {
			return nil, err
		}
		for _, p := range frames[:n] {
			// Moves the frames together within b, dropping the bytes between them.
			b = append(b, span[p.At-start:][:p.Size]...)
		}
		frames = frames[n:]
	}
	return b, nil
}
