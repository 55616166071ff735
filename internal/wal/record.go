package wal

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
)

// Kind says what the body of a record holds.
type Kind byte

// The kinds of records. The comments describe how raftwal uses each kind, except for
// KindOperations, which only the shared log uses.
const (
	// KindState is the first record of a segment; holds all stable values and the log's index range
	// [First, Index).
	KindState Kind = iota + 1

	KindEntries    // one frame for each entry from Index on
	KindValues     // some stable values
	KindTruncate   // deletes the entries from Index on
	KindOperations // changes to the groups of a shared log
)

// Sizes in bytes.
const (
	HeadSize  = 48 // the size of an encoded record header
	FrameHead = 8  // the size of the length and the checksum that precede an entry

	// ValueHead is the maximum encoding overhead of a stable value, in addition to its key and
	// data.
	ValueHead = 32

	Alignment = 8 // records begin at multiples of this
)

// Head is the fixed part at the start of every record.
type Head struct {
	Kind   Kind
	Length uint32 // the size of the body, without padding

	// Sum is the checksum of the body; for KindEntries, the number of frames, as each frame has its
	// own checksum.
	Sum uint32

	// Flags of KindState. Versions that predate a flag ignore it.
	Settled bool // all earlier segments were durable when this one was created

	// Complete is true if the next two records were written when the segment was created, so a
	// crash cannot have torn them.
	Complete bool

	// Index, First and Commit are positions in the log, which this package stores but does not
	// interpret. For raftwal they are the record's entry index, the log's first index and the
	// commit index.
	Index, First, Commit uint64
}

// ErrTorn reports an incomplete record or a wrong checksum. A crash may leave one at the end of the
// last segment.
var ErrTorn = errors.New("no valid record")

var table = crc32.MakeTable(crc32.Castagnoli)

// seed returns the initial value of a checksum, derived from a segment's salt and a position. As a
// result, bytes from another position or from an earlier use of the file fail verification. The
// mixing function is the finalizer of splitmix64.
func seed(salt, place uint64) uint32 {
	x := salt + (place+1)*0x9e3779b97f4a7c15
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return uint32(x ^ x>>31)
}

// Seal sets the header's length and checksum from the record's body, which follows its first
// HeadSize bytes.
func (h *Head) Seal(record []byte) {
	h.Length = uint32(len(record) - HeadSize)
	h.Sum = crc32.Checksum(record[HeadSize:], table)
}

// Finish encodes the header h into the first HeadSize bytes of record, and returns the record
// padded to a multiple of 8 bytes. The segment's salt and the record's file offset seed the
// header's checksum.
func (h Head) Finish(record []byte, salt uint64, offset int64) []byte {
	h.Length = uint32(len(record) - HeadSize)
	h.Put(record, salt, offset)
	return append(record, make([]byte, int(h.Size())-len(record))...)
}

// Put encodes h into the first HeadSize bytes of b. The segment's salt and the record's file offset
// seed the checksum.
func (h Head) Put(b []byte, salt uint64, offset int64) {
	clear(b[:HeadSize])
	binary.LittleEndian.PutUint64(b[40:], salt)
	b[4] = byte(h.Kind)
	if h.Settled {
		b[5] |= flagSettled
	}
	if h.Complete {
		b[5] |= flagComplete
	}
	binary.LittleEndian.PutUint32(b[8:], h.Length)
	binary.LittleEndian.PutUint32(b[12:], h.Sum)
	binary.LittleEndian.PutUint64(b[16:], h.Index)
	binary.LittleEndian.PutUint64(b[24:], h.First)
	binary.LittleEndian.PutUint64(b[32:], h.Commit)
	binary.LittleEndian.PutUint32(b, crc32.Update(seed(salt, uint64(offset)), table, b[4:HeadSize]))
}

const (
	flagSettled = 1 << iota
	flagComplete
)

// ParseHead decodes and verifies the head of the record at an offset.
func ParseHead(b []byte, salt uint64, offset int64) (Head, error) {
	if len(b) < HeadSize || binary.LittleEndian.Uint64(b[40:]) != salt {
		// Checking the salt first lets checkTorn skip most checksum computations.
		return Head{}, ErrTorn
	}
	if crc32.Update(seed(salt, uint64(offset)), table, b[4:HeadSize]) != binary.LittleEndian.Uint32(b) {
		return Head{}, ErrTorn
	}
	return Head{
		Kind:   Kind(b[4]),
		Length: binary.LittleEndian.Uint32(b[8:]),
		Sum:    binary.LittleEndian.Uint32(b[12:]),
		Index:  binary.LittleEndian.Uint64(b[16:]),
		First:  binary.LittleEndian.Uint64(b[24:]),
		Commit: binary.LittleEndian.Uint64(b[32:]),

		Settled:  b[5]&flagSettled != 0,
		Complete: b[5]&flagComplete != 0,
	}, nil
}

// Size returns the bytes that the record takes in its segment.
func (h Head) Size() int64 { return aligned(HeadSize + int64(h.Length)) }

func aligned(n int64) int64 { return (n + Alignment - 1) &^ (Alignment - 1) }
