package wal

import (
	"errors"
	"hash/crc32"
)

// This file lets Open tolerate some damage if Config.Mend is set. The damage is never repaired on
// the disk, so each Open finds it again until the damaged segment is removed.

// Mend is a callback that Open calls for a damaged record, which begins at g.End. The record was
// once durable, but its body no longer matches the stored checksum sum. The callback may repair the
// body. It reports whether the record can be applied despite the damage.
type Mend func(g *Segment, body []byte, sum uint32) bool

// mendBit looks for one bit of b that makes isValid return true when flipped. If there is such a
// bit, mendBit leaves it flipped and returns true. It tries every bit, so use it only for a few
// bytes that have their own checksum, such as a header.
func mendBit(b []byte, isValid func() bool) bool {
	for i := range 8 * len(b) {
		if b[i/8] ^= 1 << (i % 8); isValid() {
			return true
		}
		b[i/8] ^= 1 << (i % 8)
	}
	return false
}

// parseHeader decodes the header of a segment. isMended is true if parseHeader had to correct a
// flipped bit.
func (d *Dir) parseHeader(b []byte) (h Header, isMended, ok bool) {
	parse := func() bool {
		h, ok = ParseHeader(b, d.Magic)
		return ok
	}
	isMended = !parse() && d.Mend != nil && mendBit(b[:HeaderSize], parse)
	return h, isMended, ok
}

// mend reads the invalid record at g.End again and tries to recover it. It corrects one flipped bit
// in the head, and passes a damaged body to the Mend callback. It does not recover a record that a
// crash may have torn, because such a record was never acknowledged. isSealed is true if the record
// is known to have been written completely.
func (r *scanner) mend(isSealed bool) (h Head, body []byte, err error) {
	g, b := r.g, make([]byte, HeadSize)
	if _, err := r.f.ReadAt(b, g.End); err != nil {
		return h, nil, tornAtEOF(err)
	}
	parse := func() bool {
		h, err = ParseHead(b, g.Salt, g.End)
		return err == nil
	}
	isHeadWhole := parse()
	if !isHeadWhole && !mendBit(b, parse) || h.Size() > g.written-g.End || !isSealed && !r.wasDurable() {
		return h, nil, ErrTorn
	}
	body = make([]byte, h.Length)
	if _, err := r.f.ReadAt(body, g.End+HeadSize); err != nil && len(body) > 0 {
		return h, nil, tornAtEOF(err)
	}
	isBodyWhole := crc32.Checksum(body, table) == h.Sum
	if !isBodyWhole && (r.endsLog(h) || !g.dir.Mend(g, body, h.Sum)) {
		return h, nil, ErrTorn
	}
	// Head and body may both be intact if a running server has just finished writing the record.
	g.IsMended = g.IsMended || !isHeadWhole || !isBodyWhole
	r.seek(g.End + h.Size())
	return h, body, nil
}

// endsLog reports whether the record at g.End is the last one that the mark file records as
// durable. Open refuses a log whose last record is damaged, as it does a truncated log, because no
// later record shows where the damage ends.
func (r *scanner) endsLog(h Head) bool {
	g, m := r.g, r.g.dir.mark
	return m.Number == g.Number && m.Salt == g.Salt && m.PrevEnd == uint64(g.End+h.Size())
}

// wasDurable reports whether the mark file (see mark.go) or a later record shows that the record at
// g.End was completely written.
func (r *scanner) wasDurable() bool {
	g, m := r.g, r.g.dir.mark
	return m.Number == g.Number && m.Salt == g.Salt && m.PrevEnd > uint64(g.End) || errors.Is(r.checkTorn(), g.dir.ErrCorrupt)
}
