package sharedlog

import (
	"encoding/binary"
	"errors"

	"github.com/hashicorp/raft/internal/wal"
)

// This file encodes and decodes operations. The package comment describes their format.

type opKind byte

const (
	opBounds opKind = iota + 1
	opEntries
	opValues
)

// maxOpHead is the maximum size in bytes of an encoded operation, without the name of its group and
// its payload.
const maxOpHead = 1 + 2 + 4*binary.MaxVarintLen64 + 4

// bounds are the extent of a group's log, [first, next), and its commit index. They are zero for an
// empty log.
type bounds struct{ first, next, commit uint64 }

func (b bounds) isValid() bool {
	return b == bounds{} || 0 < b.first && b.first < b.next && b.commit < b.next
}

// operation is one change to a Raft group as the shared log stores it: entries, a deletion, or
// stable values.
type operation struct {
	kind opKind
	bounds
	index   uint64
	payload []byte
}

// append appends the encoded operation to b.
func (op operation) append(b []byte, group string) []byte {
	b = append(b, byte(op.kind))
	b = binary.AppendUvarint(b, uint64(len(group)))
	b = append(b, group...)
	for _, n := range [...]uint64{op.first, op.next, op.commit, op.index} {
		b = binary.AppendUvarint(b, n)
	}
	b = binary.LittleEndian.AppendUint32(b, uint32(len(op.payload)))
	return append(b, op.payload...)
}

// sealPayload fills in the length field of an encoded operation whose payload, b[start:], was
// appended afterwards.
func sealPayload(b []byte, start int) {
	binary.LittleEndian.PutUint32(b[start-4:], uint32(len(b)-start))
}

var errMalformed = errors.New("an operation is malformed although its checksum is right")

// cutOperation decodes the operation at the start of b, which is not empty, and returns it with the
// name of its group and the remaining bytes. The results alias b.
func cutOperation(b []byte) (op operation, group, rest []byte, err error) {
	op.kind = opKind(b[0])
	group, b, ok := wal.CutBytes(b[1:])
	if !ok || len(group) == 0 || len(group) > MaxName {
		return op, nil, nil, errMalformed
	}
	for _, field := range [...]*uint64{&op.first, &op.next, &op.commit, &op.index} {
		n, size := binary.Uvarint(b)
		if size <= 0 {
			return op, nil, nil, errMalformed
		}
		*field, b = n, b[size:]
	}
	size, ok := sizeOf(b, 4)
	if !ok || !op.isValid() {
		return op, nil, nil, errMalformed
	}
	op.payload = b[4:size]
	return op, group, b[size:], nil
}

// sizeOf returns the total size of the length-prefixed item at the start of b, and whether b holds
// all of it. head is the size of the item's header, whose first 4 bytes give the length of the
// rest.
func sizeOf(b []byte, head int) (size int, ok bool) {
	if len(b) < head {
		return 0, false
	}
	n := binary.LittleEndian.Uint32(b)
	return head + int(n), uint64(n) <= uint64(len(b)-head)
}
