package wal

import (
	"bufio"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math"
	"slices"
)

// Apply is a callback through which Open lets the caller rebuild its state. Open calls it for each
// stored record; g.End is that record's offset. body is valid only until the callback returns. The
// callback must return ErrTorn if an entry in the record has a wrong checksum. Any other error
// means that the log is damaged.
type Apply func(g *Segment, h Head, body []byte) error

// ErrMisplaced reports a record that has a correct checksum, but contradicts itself or the records
// before it.
var ErrMisplaced = errors.New("the record contradicts itself or the records before it")

// replay passes the records of all segments to apply.
func (d *Dir) replay(apply Apply) error {
	r := scanner{buffered: bufio.NewReaderSize(nil, int(min(readSize, d.SegmentSize+HeadSize)))}
	for i, g := range d.segments {
		end := int64(-1)
		if i+1 < len(d.segments) {
			end = int64(d.segments[i+1].PrevEnd)
		}
		err := g.Read(func(f io.ReaderAt) error {
			r.g, r.f = g, f
			return r.replay(end, apply)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// scanner reads the records of a segment in order.
type scanner struct {
	g        *Segment
	f        io.ReaderAt
	buffered *bufio.Reader
	body     []byte // a buffer that is reused for each record
}

const readSize = 1 << 20

// replay passes the records of one segment to apply, up to the offset end. If end is negative,
// replay continues up to the first torn record.
func (r *scanner) replay(end int64, apply Apply) error {
	g, d := r.g, r.g.dir
	// How many records were written together with the segment's header, and so cannot be torn.
	initial := 1
	reread := int64(0) // offset of the last record that was read twice
	g.End = HeaderSize
	r.seek(g.End)
	for n := 0; g.End != end; {
		h, body, err := r.record()
		if err == ErrTorn && d.Mend != nil {
			h, body, err = r.mend(end >= 0 || n < initial)
		}
		switch {
		case err == nil && (h.Kind == KindState) != (n == 0):
			err = ErrMisplaced
		case err == nil:
			err = apply(g, h, body)
		case err != ErrTorn:
			return fmt.Errorf("%s: reading %s: %w", d.Name, g.Name, err)
		}
		if err == ErrTorn && end < 0 && n >= initial {
			if err := r.checkTorn(); err == nil || reread == g.End {
				return err
			}
			// A running server may have just written both the invalid record and the valid one
			// after it. If so, the invalid record is complete by now, so read it again.
			reread = g.End
			r.seek(g.End)
			continue
		}
		if err != nil {
			return fmt.Errorf("%w: %s at %d: %w", d.ErrCorrupt, g.Name, g.End, err)
		}
		if h.Complete {
			initial = 3
		}
		n++
		g.End += h.Size()
		if end >= 0 && g.End > end {
			return fmt.Errorf("%w: %s: a record extends to offset %d, but the segment ends at offset %d", d.ErrCorrupt, g.Name, g.End, end)
		}
	}
	return nil
}

func (r *scanner) seek(at int64) { r.buffered.Reset(io.NewSectionReader(r.f, at, r.g.written-at)) }

// record reads the record at g.End. The body is valid until the next call. record returns ErrTorn
// if there is no valid record. Any other error comes from reading the file.
func (r *scanner) record() (Head, []byte, error) {
	var b [HeadSize]byte
	if _, err := io.ReadFull(r.buffered, b[:]); err != nil {
		return Head{}, nil, tornAtEOF(err)
	}
	h, err := ParseHead(b[:], r.g.Salt, r.g.End)
	if err != nil || h.Size() > r.g.written-r.g.End {
		return Head{}, nil, ErrTorn
	}
	if h.Size() > math.MaxInt {
		return Head{}, nil, fmt.Errorf("a record of %d bytes is too large for a 32-bit process", h.Size())
	}
	n := int(h.Size() - HeadSize)
	r.body = slices.Grow(r.body[:0], n)[:n]
	if _, err := io.ReadFull(r.buffered, r.body); err != nil {
		return Head{}, nil, tornAtEOF(err)
	}
	body := r.body[:h.Length]
	if h.Kind != KindEntries && crc32.Checksum(body, table) != h.Sum {
		return Head{}, nil, ErrTorn
	}
	return h, body, nil
}

func tornAtEOF(err error) error {
	if err == io.EOF || err == io.ErrUnexpectedEOF {
		return ErrTorn
	}
	return err
}

// checkTorn returns nil if the invalid record at g.End may be a write that a crash has torn. If a
// valid record follows it, the invalid record must have been acknowledged, so checkTorn returns an
// error that reports corruption.
func (r *scanner) checkTorn() error {
	g := r.g
	at := g.End + Alignment
	for r.seek(at); ; at += Alignment {
		b, err := r.buffered.Peek(HeadSize)
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return fmt.Errorf("%s: reading %s: %w", g.dir.Name, g.Name, err)
		}
		if _, err := ParseHead(b, g.Salt, at); err == nil {
			return fmt.Errorf("%w: %s: the record at offset %d is damaged or missing, although a valid record follows at offset %d", g.dir.ErrCorrupt, g.Name, g.End, at)
		}
		_, _ = r.buffered.Discard(Alignment) // cannot fail after Peek
	}
}
