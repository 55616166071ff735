package msgpack

import (
	"bufio"
	"bytes"
	"errors"
	"unsafe"
)

// A Budget limits a decoder's allocations in proportion to the bytes actually received (R17).
type Budget struct{ Received, Allocated int64 }

const (
	// MemoryPerByte is how many bytes a decoder may allocate for each byte received. Legitimate
	// messages need at most five. The worst case is a message full of empty log entries, as encoded
	// by an old hashicorp/raft.
	MemoryPerByte = 8

	// memoryAhead is how many bytes a decoder may allocate before any input has arrived.
	memoryAhead = 128 << 10
)

var ErrInflated = errors.New("the message would need far more memory than its encoded size justifies")

// Allocate counts an allocation. It fails if the total allocated is more than the bytes received so
// far allow.
func (a *Budget) Allocate(bytes int) error {
	a.Allocated += int64(bytes)
	if a.Allocated > MemoryPerByte*a.Received+memoryAhead {
		return ErrInflated
	}
	return nil
}

// NewByteStream returns a Stream that reads buf within a Budget.
func NewByteStream(buf []byte) *Stream {
	d := NewStream(bufio.NewReader(bytes.NewReader(buf)))
	d.Allocating = (&Budget{Received: int64(len(buf))}).Allocate
	return d
}

// ReadList decodes an array. It fails with tooMany if the array has more than MaxListed elements.
func ReadList[T any](d *Stream, tooMany error, read func(*Stream) T) []T {
	n, isNil := d.Array()
	if isNil {
		return nil
	}
	if n > MaxListed {
		d.Fail(tooMany)
		return nil
	}
	list := []T{}
	for ; n > 0 && d.Err() == nil; n-- {
		if more := max(len(list), 8); len(list) == cap(list) {
			if !d.Allocate(more * int(unsafe.Sizeof(list[0]))) {
				return nil
			}
			list = append(make([]T, 0, len(list)+more), list...)
		}
		list = append(list, read(d))
	}
	return list
}

// MaxListed limits the elements of a list that ReadList decodes.
const MaxListed = 1 << 16

// ErrTooManyEntries is the error of a request with a list that is too long.
var ErrTooManyEntries = errors.New("too many entries in one request")
