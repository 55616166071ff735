package sharedlog

import (
	"bytes"
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/hashicorp/raft/internal/wal"
)

// This file limits the effect of disk damage to the groups whose live data is damaged.
//
// A record with a wrong checksum is applied only if the checksums show where the damage is. That is
// possible in two cases: the damage lies entirely within the content of entries, or it is a single
// flipped bit anywhere. In both cases the heads of all operations in the record are known, so no
// truncation or removal is lost.
//
// A damaged entry or set of values is never used. If the damaged data is still live after the whole
// log has been replayed, Open marks the group as damaged. It does so by making the group's stable
// values undecodable. This mark needs no special handling: cleaning copies it with the values, and
// Remove deletes it with the values.

// ErrDamaged reports that a group cannot be opened because it may have lost entries or stable
// values. It is returned wrapped, and it matches ErrCorrupt.
var ErrDamaged = fmt.Errorf("%w in the data of this group", ErrCorrupt)

// malformed is the byte that marks a group as damaged. It is appended to the group's encoded stable
// values, or replaces them. The values then cannot be decoded, because the byte begins a varint
// that never ends.
const malformed = 0xff

// isDamaged reports whether the group's values are malformed.
func (g *group) isDamaged() bool {
	isKey := true
	for b, ok := g.values, true; len(b) > 0; isKey = !isKey {
		if _, b, ok = wal.CutBytes(b); !ok {
			return true
		}
	}
	return !isKey
}

// IsDamaged reports whether the named group is marked as damaged. For such a group, [Log.Store]
// returns ErrDamaged.
func (l *Log) IsDamaged(name string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	g := l.groups[name]
	return g != nil && g.isDamaged()
}

// part is the position of one entry, or of one group's stable values, within the body of a record.
type part struct {
	group    string
	index    uint64 // 0 for values
	from, to int
	syndrome uint32 // the XOR of an entry's computed and stored checksums; 0 if it is intact
}

func (p part) isBad() bool { return p.syndrome != 0 }

// partsOf returns the positions of the entries and stable values in a record's body, in order. It
// fails if the body is malformed.
func partsOf(body []byte) (parts []part, err error) {
	for b := body; len(b) > 0; {
		op, name, rest, err := cutOperation(b)
		if err != nil {
			return nil, err
		}
		g, end := newGroup(string(name)), len(body)-len(rest)
		at := end - len(op.payload)
		if op.kind == opValues {
			parts = append(parts, part{group: g.name, from: at, to: end})
		}
		for index := op.index; op.kind == opEntries && at < end; index++ {
			size, ok := sizeOf(body[at:end], wal.FrameHead)
			if !ok || index == 0 {
				return nil, errMalformed
			}
			parts = append(parts, part{g.name, index, at, at + size, wal.FrameSyndrome(body[at:at+size], index, g.salt)})
			at += size
		}
		b = rest
	}
	return parts, nil
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// hitEntries returns the entries in a record's body whose own checksums are wrong. ok is true only
// if the rest of the body is intact. To check that, hitEntries recomputes the record's checksum as
// if each damaged entry still had its original content. This needs only the entry's stored
// checksum, because entries and records use the same linear checksum (a CRC).
func hitEntries(body []byte, sum uint32) (hit []part, ok bool) {
	parts, err := partsOf(body)
	crc, from := uint32(0), 0
	for _, p := range parts {
		if p.isBad() {
			crc, from, hit = crc32.Update(crc, castagnoli, body[from:p.to])^p.syndrome, p.to, append(hit, p)
		}
	}
	return hit, err == nil && crc32.Update(crc, castagnoli, body[from:]) == sum
}

// hitByBit tries to repair a record's body on the assumption that one flipped bit has caused the
// wrong checksum. It returns the entry or the stable values that contain the bit, if any. Larger
// damage can look like one flipped bit by chance. So ok is true only if the repaired body is
// well-formed and all its entries are intact.
func hitByBit(body []byte, sum uint32) (hit []part, ok bool) {
	bit := flippedBit(crc32.Checksum(body, castagnoli)^sum, len(body))
	if bit < 0 {
		return nil, false
	}
	at := bit / 8
	body[at] ^= 1 << (bit % 8)
	parts, err := partsOf(body)
	if err != nil || slices.ContainsFunc(parts, part.isBad) {
		return nil, false
	}
	return slices.DeleteFunc(parts, func(p part) bool { return at < p.from || at >= p.to }), true
}

// flippedBit finds the single flipped bit that explains a wrong checksum over size bytes. syndrome
// is the XOR of the computed and the stored checksum. flippedBit returns the bit's position, or -1
// if there is no such bit.
func flippedBit(syndrome uint32, size int) int {
	change := uint32(1)
	for bit := 8*size - 1; bit >= 0; bit-- {
		if change = change>>1 ^ crc32.Castagnoli*(change&1); change == syndrome {
			return bit
		}
	}
	return -1
}

// hitEntry is an entry that Open has found damaged.
type hitEntry struct {
	group string
	index uint64
	in    *wal.Segment
	at    uint32
}

// mend decides whether a record with a wrong checksum can still be applied, and notes the damaged
// entries and values in it; see [wal.Mend].
func (l *Log) mend(file *wal.Segment, body []byte, sum uint32) bool {
	hit, ok := hitEntries(body, sum)
	if !ok {
		if hit, ok = hitByBit(body, sum); !ok {
			return false
		}
	}
	for _, p := range hit {
		if p.index == 0 {
			copy(body[p.from:], bytes.Repeat([]byte{malformed}, p.to-p.from))
		} else {
			l.hit = append(l.hit, hitEntry{p.group, p.index, file, uint32(file.End + wal.HeadSize + int64(p.from))})
		}
	}
	return true
}

// markDamaged marks a group as damaged if one of its live entries is damaged. It runs after all
// records have been applied. At first the mark exists only in memory, so it must be written before
// the damaged record is removed. To ensure that, the mark counts as live data of the damaged
// entry's segment, or of an earlier segment. Cleaning then copies the mark before removing that
// segment.
func (l *Log) markDamaged() {
	for _, e := range l.hit {
		g := l.groups[e.group]
		if g == nil || e.index < g.first || e.index >= g.next {
			continue
		}
		r := g.runs[g.find(e.index)]
		if r.in.Segment != e.in || r.frames[e.index-r.index].At != e.at {
			continue // the damaged copy is obsolete: the entry was replaced or moved
		}
		home := r.in
		if g.home != nil && g.home.Number < home.Number {
			home = g.home
		}
		g.setValues(home, append(g.values, malformed))
	}
	l.hit = nil
}

// reportDamage logs a warning for each segment in which Open found and tolerated damage.
func (l *Log) reportDamage() {
	for _, s := range l.segments {
		if s.IsMended {
			l.options.Logger.Warn("a file of the shared log is damaged; only groups that still need the damaged data are affected: check the disk",
				"file", s.Name)
		}
	}
}

// Damage returns an error while the log has a segment in which Open found and tolerated damage.
func (l *Log) Damage() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range l.segments {
		if s.IsMended {
			return fmt.Errorf("the file %s of the shared log is damaged", s.Name)
		}
	}
	return nil
}
