package clusterid

import "encoding/binary"

// Record is the form in which a server keeps its cluster ID in the StableStore.
type Record struct {
	Tag Tag

	// Term is a copy of the server's current term. While its cluster ID is final, the server
	// updates Term before it enters a new term. A current term above Term therefore shows that the
	// server has since run a version of the library without cluster IDs.
	Term uint64

	// Recovery is zero unless a recovery has generated the cluster ID. Only the recovered server
	// knows the recovery's entry.
	Recovery Recovery

	// Recalled lists the members that were added after the recovery, and may still have the former
	// ID.
	Recalled Servers
}

// Recovery describes the recovery that has given a cluster a new ID.
type Recovery struct {
	Former      ID     // the ID before the recovery; 0 if there was none
	Index, Term uint64 // the entry with the recovery's configuration
}

const recordSize = 5 * 8

// Encode returns the record as five big-endian numbers of 8 bytes, followed by the recalled
// servers, if there are any, after their length as a uvarint.
func (r Record) Encode() []byte {
	b := make([]byte, 0, recordSize)
	for _, v := range [...]uint64{uint64(r.Tag), r.Term, uint64(r.Recovery.Former), r.Recovery.Index, r.Recovery.Term} {
		b = binary.BigEndian.AppendUint64(b, v)
	}
	if r.Recalled != "" {
		b = append(binary.AppendUvarint(b, uint64(len(r.Recalled))), r.Recalled...)
	}
	return b
}

// Decode parses the result of Encode, and ignores any bytes after it. ok is false if b is too
// short.
func Decode(b []byte) (r Record, ok bool) {
	if len(b) < recordSize {
		return Record{}, false
	}
	at := func(i int) uint64 { return binary.BigEndian.Uint64(b[8*i:]) }
	r = Record{Tag: Tag(at(0)), Term: at(1), Recovery: Recovery{ID(at(2)), at(3), at(4)}}
	rest := b[recordSize:]
	if length, n := binary.Uvarint(rest); n > 0 && length <= uint64(len(rest)-n) {
		r.Recalled = Servers(rest[n:][:length])
	}
	return r, true
}

// AtStart returns the record that a starting server must use in place of the stored record r. term
// is the server's current term, and lastTerm the term of its last log entry.
func (r Record) AtStart(term, lastTerm uint64) Record {
	switch {
	case lastTerm < r.Recovery.Term: // the recovery was interrupted before it wrote its log entry
		return Record{Tag: r.Recovery.Former.Offer()}
	case r.Tag.Bound() != 0 && r.Term < term:
		// A release without cluster IDs has run since the record was stored, so the other servers
		// with this ID may be gone.
		r.Tag = r.Tag.ID().Offer()
	}
	return r
}

// With returns a copy of the record with the cluster tag t, which the server adopts in the given
// term.
func (r Record) With(t Tag, term uint64) Record {
	if t.ID() != r.Tag.ID() {
		r.Recovery, r.Recalled = Recovery{}, ""
	}
	r.Tag, r.Term = t, term
	return r
}

// Renewed returns the record to store for a recovery of the cluster. id is the new cluster ID, and
// index and term are the position of the configuration entry that the recovery appends.
func (r Record) Renewed(id ID, index, term uint64) Record {
	former := r.Tag.ID()
	// No entry follows the previous recovery, so its cluster ID was never used.
	if r.Recovery.Index != 0 && r.Recovery.Index+1 == index {
		former = r.Recovery.Former
	}
	return Record{Tag: id.Binding(), Term: term, Recovery: Recovery{former, index, term}}
}
