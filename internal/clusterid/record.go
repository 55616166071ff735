package clusterid

import "encoding/binary"

// Record is the form in which a server keeps its cluster ID in the StableStore.
type Record struct {
	Tag Tag

	// Term is stored before each new term while the ID binds. If the stored term is higher, an older version has
	// run since.
	Term uint64

	// Recovery is zero unless a recovery of this server has drawn the ID.
	Recovery Recovery
}

// Recovery describes the recovery that has given a cluster a new ID.
type Recovery struct {
	Former      ID     // the ID before the recovery; 0 if there was none
	Index, Term uint64 // the entry with the recovery's configuration
}

const recordSize = 5 * 8

// Encode returns the record as five big-endian numbers of 8 bytes.
func (r Record) Encode() []byte {
	b := make([]byte, 0, recordSize)
	for _, v := range [...]uint64{uint64(r.Tag), r.Term, uint64(r.Recovery.Former), r.Recovery.Index, r.Recovery.Term} {
		b = binary.BigEndian.AppendUint64(b, v)
	}
	return b
}

// Decode parses the result of Encode, and ignores any bytes after it. ok is false if b is too short.
func Decode(b []byte) (r Record, ok bool) {
	if len(b) < recordSize {
		return Record{}, false
	}
	at := func(i int) uint64 { return binary.BigEndian.Uint64(b[8*i:]) }
	return Record{Tag(at(0)), at(1), Recovery{ID(at(2)), at(3), at(4)}}, true
}

// AtStart returns the record that holds for a server with the given current term, whose last entry has lastTerm.
func (r Record) AtStart(term, lastTerm uint64) Record {
	switch {
	case lastTerm < r.Recovery.Term: // the recovery was interrupted before its entry
		return Record{Tag: r.Recovery.Former.Offer()}
	case r.Tag.Bound() != 0 && r.Term < term: // an older version has run, and the ID's other holders may be gone
		r.Tag = r.Tag.ID().Offer()
	}
	return r
}

// With returns the record with another tag, set in the given term.
func (r Record) With(t Tag, term uint64) Record {
	if t.ID() != r.Tag.ID() {
		r.Recovery = Recovery{}
	}
	r.Tag, r.Term = t, term
	return r
}

// Renewed returns the record after a recovery that draws id, and appends its entry at index in term.
func (r Record) Renewed(id ID, index, term uint64) Record {
	former := r.Tag.ID()
	if r.Recovery.Index != 0 && r.Recovery.Index+1 == index { // the last recovery's ID was never used
		former = r.Recovery.Former
	}
	return Record{id.Binding(), term, Recovery{former, index, term}}
}
