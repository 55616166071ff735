package raft

import (
	"io"
	"sync"

	"github.com/hashicorp/raft/internal/msgpack"
)

// A wireCodec encodes or decodes one RPC message in MessagePack, field by field; see wire_fields.go.
type wireCodec struct {
	// For encoding.
	out         []byte
	count       int  // fields encoded so far
	omitEntries bool // the caller sends the entries itself, between out[:entriesAt] and the rest
	entriesAt   int
	rest        []byte // a copy of out[entriesAt:]; its memory is reused

	// For decoding.
	in          *msgpack.Stream // nil when encoding
	input       msgpack.Fields
	isFirstPass bool
}

// wireCodecs avoids an allocation for each message. Passing the codec by value would too, but its copies outgrow
// the initial stack of the short-lived write loops, which costs microseconds.
var wireCodecs = sync.Pool{New: func() any { return new(wireCodec) }}

func newWireCodec() *wireCodec { return wireCodecs.Get().(*wireCodec) }

func (c *wireCodec) free() {
	*c = wireCodec{rest: c.rest[:0]}
	wireCodecs.Put(c)
}

// appendMessage appends the encoding of m to b.
func appendMessage(b []byte, m wireMessage) []byte {
	c := newWireCodec()
	defer c.free()
	c.encode(b, m)
	return c.out
}

// encode appends the MessagePack encoding of the message m to b, and leaves the result in c.out. It fills in
// the map header last, when the number of fields is known. The one byte reserved for the header suffices for 15
// fields.
func (c *wireCodec) encode(b []byte, m wireMessage) {
	c.out = append(b, 0)
	m.fields(c)
	_ = msgpack.AppendMapHeader(c.out[:len(b)], c.count)
}

// readMessage decodes a message into m. A missing field keeps its value, unless it is optional. A nil in place
// of the message sets all fields to zero.
func readMessage(d *msgpack.Stream, m wireMessage) {
	c := newWireCodec()
	defer c.free()
	c.in, c.input, c.isFirstPass = d, d.Struct(), true
	if c.input.Nil {
		c.in = new(msgpack.Stream)
		c.in.Fail(io.EOF) // a failed stream reads every value as zero
	}
	for m.fields(c); c.input.More(); m.fields(c) {
		c.isFirstPass = false
	}
}

// key begins the encoding of a field: it returns the output with the field's name appended as a map key, and
// increments the field count.
func (c *wireCodec) key(name string) []byte {
	c.count++
	return msgpack.AppendKey(c.out, name)
}

// isNext reports whether the next value to decode belongs to the given field, which is identified by name in a
// map and by position in an array.
func (c *wireCodec) isNext(name string, position uint64) bool {
	return c.input.Nil || c.input.Is(name, position)
}

func (c *wireCodec) uint64(name string, position uint64, v *uint64) {
	if c.in == nil {
		c.out = msgpack.AppendUint(c.key(name), *v)
	} else if c.isNext(name, position) {
		*v = c.in.Uint()
	}
}

func (c *wireCodec) int64(name string, position uint64, v *int64) {
	if c.in == nil {
		c.out = msgpack.AppendInt(c.key(name), *v)
	} else if c.isNext(name, position) {
		*v = c.in.Int64()
	}
}

func (c *wireCodec) int(name string, position uint64, v *int) {
	if c.in == nil {
		c.out = msgpack.AppendInt(c.key(name), int64(*v))
	} else if c.isNext(name, position) {
		*v = c.in.Int()
	}
}

func (c *wireCodec) bool(name string, position uint64, v *bool) {
	if c.in == nil {
		c.out = msgpack.AppendBool(c.key(name), *v)
	} else if c.isNext(name, position) {
		*v = c.in.Bool()
	}
}

func (c *wireCodec) bytes(name string, position uint64, v *[]byte, limit int) {
	if c.in == nil {
		c.out = msgpack.AppendBytes(c.key(name), *v)
	} else if c.isNext(name, position) {
		*v = c.in.BytesUpTo(limit)
	}
}

func (c *wireCodec) uint64s(name string, position uint64, v *[]uint64) {
	if c.in == nil {
		c.out = appendList(c.key(name), *v, msgpack.AppendUint)
	} else if c.isNext(name, position) {
		*v = readList(c.in, errTooManyEntries, (*msgpack.Stream).Uint)
	}
}

func (c *wireCodec) byteSlices(name string, position uint64, v *[][]byte) {
	if c.in == nil {
		c.out = appendList(c.key(name), *v, msgpack.AppendBytes)
	} else if c.isNext(name, position) {
		*v = readList(c.in, errTooManyEntries, (*msgpack.Stream).Bytes)
	}
}

func (c *wireCodec) entries(name string, position uint64, v *[]*Log) {
	switch {
	case c.omitEntries:
		c.out = msgpack.AppendArrayHeader(c.key(name), len(*v))
		c.entriesAt = len(c.out)
	case c.in == nil:
		c.out = appendList(c.key(name), *v, func(b []byte, e *Log) []byte { return appendLog(b, e, false) })
	case c.isNext(name, position):
		*v = decodeLogs(c.in)
	}
}

// visitsOptional reports whether c handles an optional field: always when decoding, and when encoding unless the
// field is zero. Before decoding it clears the field, because the struct may still hold an earlier message.
func visitsOptional[T comparable](c *wireCodec, v *T) bool {
	var zero T
	if c.isFirstPass {
		*v = zero
	}
	return c.in != nil || *v != zero
}

func (c *wireCodec) optionalUint64(name string, position uint64, v *uint64) {
	if visitsOptional(c, v) {
		c.uint64(name, position, v)
	}
}

func (c *wireCodec) optionalInt64(name string, position uint64, v *int64) {
	if visitsOptional(c, v) {
		c.int64(name, position, v)
	}
}

func (c *wireCodec) optionalBool(name string, position uint64, v *bool) {
	if visitsOptional(c, v) {
		c.bool(name, position, v)
	}
}

func appendList[T any](b []byte, list []T, appendValue func([]byte, T) []byte) []byte {
	if list == nil {
		return msgpack.AppendNil(b)
	}
	b = msgpack.AppendArrayHeader(b, len(list))
	for _, v := range list {
		b = appendValue(b, v)
	}
	return b
}
