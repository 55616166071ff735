package wire

import (
	"errors"
	"fmt"
	"math"
	"time"
	"unsafe"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/encoding/protowire"
)

// This file encodes and decodes log entries, which make up nearly all traffic.

// The protobuf field numbers of a log entry.
const (
	entryIndex protowire.Number = iota + 1
	entryTerm
	entryType
	entryData
	entryExtensions
	entryAppendedAt
)

// The protobuf field numbers of a timestamp.
const (
	timeSeconds protowire.Number = iota + 1
	timeNanos
)

func (c *coder) entries(number protowire.Number, entries *[]*raft.Log) {
	switch c.mode {
	case reading:
		if !c.has(number, protowire.BytesType) {
			return
		}
		if *entries == nil {
			*entries = c.expectEntries()
		}
		if e := c.newEntry(); e != nil {
			c.readEntry(e)
			*entries = append(*entries, e)
		}
	case sizing:
		for _, e := range *entries {
			c.size += protowire.SizeTag(number) + protowire.SizeBytes(sizeEntry(e))
		}
	case writing:
		for _, e := range *entries {
			c.out = appendEntry(appendLength(c.out, number, sizeEntry(e)), e)
		}
	}
}

func sizeEntry(e *raft.Log) int {
	return sizeUint(entryIndex, e.Index) + sizeUint(entryTerm, e.Term) + sizeUint(entryType, uint64(e.Type)) +
		sizePayload(entryData, e.Data) + sizePayload(entryExtensions, e.Extensions) +
		protowire.SizeTag(entryAppendedAt) + protowire.SizeBytes(sizeTime(e.AppendedAt))
}

// appendEntry appends the protobuf encoding of a log entry to b. The entry's timestamp is sent even
// if it is zero, because other implementations read a missing timestamp as the year 1970.
func appendEntry(b []byte, e *raft.Log) []byte {
	b = appendUint(b, entryIndex, e.Index)
	b = appendUint(b, entryTerm, e.Term)
	b = appendUint(b, entryType, uint64(e.Type))
	b = appendPayload(b, entryData, e.Data)
	b = appendPayload(b, entryExtensions, e.Extensions)
	b = appendLength(b, entryAppendedAt, sizeTime(e.AppendedAt))
	b = appendUint(b, timeSeconds, uint64(e.AppendedAt.Unix()))
	return appendUint(b, timeNanos, uint64(e.AppendedAt.Nanosecond()))
}

func sizePayload(number protowire.Number, v []byte) int {
	if v == nil {
		return 0
	}
	return protowire.SizeTag(number) + protowire.SizeBytes(len(v))
}

// appendPayload appends an entry's Data or Extensions. Unlike generated code, it omits only nil and
// sends an empty slice, so that a follower's FSM gets the same value as the leader's.
func appendPayload(b []byte, number protowire.Number, v []byte) []byte {
	if v == nil {
		return b
	}
	return append(appendLength(b, number, len(v)), v...)
}

func sizeTime(t time.Time) int {
	return sizeUint(timeSeconds, uint64(t.Unix())) + sizeUint(timeNanos, uint64(t.Nanosecond()))
}

// entryRoom allocates a message's entries, and their short payloads, in blocks. Retaining one entry
// keeps its whole block alive.
type entryRoom struct {
	entries int // entries left to decode, including the current one
	logs    []raft.Log
	data    []byte
}

const (
	// maxEntries limits the entries in a request, because a node processes them all in one step.
	maxEntries = 1 << 16

	logsAtOnce = 64
	shortData  = 512 // payloads of up to this many bytes share a block
	dataAtOnce = 2 << 10
)

var errTooManyEntries = errors.New("too many entries in one request")

// expectEntries returns an empty slice with capacity for all entries of the message. The current
// field is the first entry.
func (c *coder) expectEntries() []*raft.Log {
	n := c.expected()
	if n > maxEntries {
		c.fail(errTooManyEntries)
		return nil
	}
	if !c.allocate(n * int(unsafe.Sizeof(&raft.Log{}))) {
		return nil
	}
	c.room.entries = n
	return make([]*raft.Log, 0, n)
}

// newEntry allocates an entry. It returns nil after an error or if the memory budget is exhausted.
func (c *coder) newEntry() *raft.Log {
	if c.err != nil {
		return nil
	}
	r := &c.room
	if len(r.logs) == 0 {
		some := max(1, min(r.entries, logsAtOnce))
		if !c.allocate(some * int(unsafe.Sizeof(raft.Log{}))) {
			return nil
		}
		r.logs = make([]raft.Log, some)
	}
	r.entries--
	e := &r.logs[0]
	r.logs = r.logs[1:]
	return e
}

// readEntry decodes the current protobuf field as a log entry into e.
func (c *coder) readEntry(e *raft.Log) {
	var seconds, nanos uint64
	timed := false // a missing timestamp gives the zero time, not 1970
	f := coder{in: c.value}
	for f.next() {
		switch {
		case f.has(entryIndex, protowire.VarintType):
			e.Index = f.varint
		case f.has(entryTerm, protowire.VarintType):
			e.Term = f.varint
		case f.has(entryType, protowire.VarintType):
			if f.varint > math.MaxUint8 {
				f.fail(fmt.Errorf("an entry of the unknown type %d", f.varint))
			}
			e.Type = raft.LogType(f.varint)
		case f.has(entryData, protowire.BytesType):
			e.Data = c.shortBytes(f.value)
		case f.has(entryExtensions, protowire.BytesType):
			e.Extensions = c.shortBytes(f.value)
		case f.has(entryAppendedAt, protowire.BytesType):
			timed = true
			f.fail(readTime(f.value, &seconds, &nanos))
		}
	}
	if timed {
		e.AppendedAt = time.Unix(int64(seconds), int64(int32(nanos))).UTC()
	}
	if f.err != nil {
		c.fail(f.err)
	}
}

// shortBytes copies a decoded payload. Short copies are cut from a shared block, to save
// allocations.
func (c *coder) shortBytes(b []byte) []byte {
	n := len(b)
	if n == 0 {
		return []byte{}
	}
	if n > shortData {
		if !c.allocate(n) {
			return nil
		}
		return append(make([]byte, 0, n), b...)
	}
	r := &c.room
	if n > len(r.data) {
		size := min(dataAtOnce, n*max(r.entries+1, 1))
		if !c.allocate(size) {
			return nil
		}
		r.data = make([]byte, size)
	}
	own := r.data[:n:n]
	r.data = r.data[n:]
	copy(own, b)
	return own
}

func readTime(b []byte, seconds, nanos *uint64) error {
	f := coder{in: b}
	for f.next() {
		switch {
		case f.has(timeSeconds, protowire.VarintType):
			*seconds = f.varint
		case f.has(timeNanos, protowire.VarintType):
			*nanos = f.varint
		}
	}
	return f.err
}
