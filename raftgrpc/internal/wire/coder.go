package wire

import (
	"errors"
	"sync"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/encoding/protowire"
)

// A coder visits all fields of a message in turn. Depending on its mode it sums the fields' sizes,
// encodes the fields, decodes the field whose number matches the current input, or finds the
// message's RPCHeader.
type coder struct {
	mode  coding
	size  int             // the encoded size of the fields visited so far, when sizing
	out   []byte          // the bytes encoded so far, when writing
	found *raft.RPCHeader // the message's header, once a search has found it

	// For reading.
	in     []byte // unread rest of the message
	err    error
	budget int64 // how many more bytes of memory decoding may allocate
	room   entryRoom

	// The current input field.
	number protowire.Number
	kind   protowire.Type
	varint uint64 // the value of the field being decoded, if it is an integer
	value  []byte // the value of the field being decoded, if it is bytes
}

type coding int

const (
	sizing coding = iota
	writing
	reading
	finding
)

const (
	// Decoding may allocate a fixed memoryAhead bytes, and a further memoryPerByte bytes for each
	// byte of the message. A small entry needs about five times its encoded size in memory.
	memoryPerByte = 8
	memoryAhead   = 128 << 10
)

var (
	errNumber   = errors.New("invalid field number")
	errInflated = errors.New("the message would need far more memory than its encoded size justifies")
)

// coders is a pool of reusable coders. Each message needs several of them.
var coders = sync.Pool{New: func() any { return new(coder) }}

func (c *coder) free() {
	*c = coder{}
	coders.Put(c)
}

// next parses the next protobuf field of the input and makes it the current one. It returns false
// at the end of the input or after an error.
func (c *coder) next() bool {
	if len(c.in) == 0 || c.err != nil {
		return false
	}
	number, kind, n := protowire.ConsumeTag(c.in)
	if n >= 0 {
		if !number.IsValid() {
			return c.fail(errNumber)
		}
		c.in = c.in[n:]
		switch kind {
		case protowire.VarintType:
			c.varint, n = protowire.ConsumeVarint(c.in)
		case protowire.BytesType:
			c.value, n = protowire.ConsumeBytes(c.in)
		default: // a wire type that no known field has
			n = protowire.ConsumeFieldValue(number, kind, c.in)
		}
	}
	if n < 0 {
		return c.fail(protowire.ParseError(n))
	}
	c.in = c.in[n:]
	c.number, c.kind = number, kind
	return true
}

// fail keeps err as the decoding error, unless there is one already. It returns false.
func (c *coder) fail(err error) bool {
	if c.err == nil {
		c.err = err
	}
	return false
}

// has reports whether the current input field has this number and wire type. A field with the wrong
// type is treated as unknown.
func (c *coder) has(number protowire.Number, kind protowire.Type) bool {
	return c.number == number && c.kind == kind
}

// allocate subtracts bytes from the memory that decoding may still use. If too little is left, it
// fails the decoding and returns false.
func (c *coder) allocate(bytes int) bool {
	c.budget -= int64(bytes)
	return c.budget >= 0 || c.fail(errInflated)
}

// expected counts the occurrences of the current field from here to the end of the message, so that
// a list can be allocated once. Growing the list by appending would allocate several times its
// final size.
func (c *coder) expected() int {
	n := 1
	for rest := c.in; len(rest) > 0; {
		next, _, size := protowire.ConsumeField(rest)
		if size < 0 {
			c.fail(protowire.ParseError(size))
			return 0
		}
		rest = rest[size:]
		if next == c.number {
			n++
		}
	}
	return n
}

func (c *coder) uint64(number protowire.Number, v *uint64) {
	switch c.mode {
	case reading:
		if c.has(number, protowire.VarintType) {
			*v = c.varint
		}
	case sizing:
		c.size += sizeUint(number, *v)
	case writing:
		c.out = appendUint(c.out, number, *v)
	}
}

func (c *coder) int64(number protowire.Number, v *int64) {
	u := uint64(*v)
	// Never write while encoding: other goroutines may share the message.
	if c.uint64(number, &u); c.mode == reading {
		*v = int64(u)
	}
}

func (c *coder) int(number protowire.Number, v *int) {
	u := uint64(*v)
	if c.uint64(number, &u); c.mode == reading {
		*v = int(u)
	}
}

func (c *coder) bool(number protowire.Number, v *bool) {
	u := protowire.EncodeBool(*v)
	if c.uint64(number, &u); c.mode == reading {
		*v = protowire.DecodeBool(u)
	}
}

func (c *coder) bytes(number protowire.Number, v *[]byte) {
	switch c.mode {
	case reading:
		if c.has(number, protowire.BytesType) && c.allocate(len(c.value)) {
			*v = append((*v)[:0], c.value...)
		}
	case sizing:
		c.size += sizeBytes(number, *v)
	case writing:
		c.out = appendBytes(c.out, number, *v)
	}
}

// byteSlices sizes, encodes or decodes a repeated protobuf field of byte strings. Empty strings in
// the list are encoded too.
func (c *coder) byteSlices(number protowire.Number, list *[][]byte) {
	switch c.mode {
	case reading:
		if !c.has(number, protowire.BytesType) || !c.allocate(len(c.value)) {
			return
		}
		if *list == nil {
			n := c.expected()
			if !c.allocate(n * sliceMemory) {
				return
			}
			*list = make([][]byte, 0, n)
		}
		*list = append(*list, append([]byte{}, c.value...))
	case sizing:
		for _, v := range *list {
			c.size += protowire.SizeTag(number) + protowire.SizeBytes(len(v))
		}
	case writing:
		for _, v := range *list {
			c.out = append(appendLength(c.out, number, len(v)), v...)
		}
	}
}

// sliceMemory is the size of a slice header.
const sliceMemory = 24

// uint64s sizes, encodes or decodes a packed protobuf list of unsigned integers.
func (c *coder) uint64s(number protowire.Number, list *[]uint64) {
	if c.mode == reading {
		c.readUint64s(number, list)
		return
	}
	size := 0
	for _, v := range *list {
		size += protowire.SizeVarint(v)
	}
	if size == 0 {
		return
	}
	switch c.mode {
	case sizing:
		c.size += protowire.SizeTag(number) + protowire.SizeBytes(size)
	case writing:
		c.out = appendLength(c.out, number, size)
		for _, v := range *list {
			c.out = protowire.AppendVarint(c.out, v)
		}
	}
}

// readUint64s appends the unsigned integers in the current field to list, if the field has the
// given number. It accepts the packed and the unpacked form, as protobuf requires.
func (c *coder) readUint64s(number protowire.Number, list *[]uint64) {
	field := c.value
	if c.has(number, protowire.VarintType) {
		field = protowire.AppendVarint(make([]byte, 0, 10), c.varint)
	} else if !c.has(number, protowire.BytesType) {
		return
	}
	n := 0
	for _, b := range field {
		if b < 0x80 { // the last byte of a varint
			n++
		}
	}
	if len(*list)+n > cap(*list) {
		room := 2*len(*list) + n
		if !c.allocate(8 * room) {
			return
		}
		*list = append(make([]uint64, 0, room), *list...)
	}
	for len(field) > 0 {
		v, size := protowire.ConsumeVarint(field)
		if size < 0 {
			c.fail(protowire.ParseError(size))
			return
		}
		*list, field = append(*list, v), field[size:]
	}
}

// header sizes, encodes, decodes or finds a message's RPCHeader. The header is sent even if it is
// empty: other implementations may rely on it.
func (c *coder) header(number protowire.Number, h *raft.RPCHeader) {
	switch c.mode {
	case reading:
		if c.has(number, protowire.BytesType) {
			inner := coder{mode: reading, in: c.value, budget: c.budget}
			for inner.next() {
				visitHeader(&inner, h)
			}
			c.budget, c.err = inner.budget, inner.err
		}
	case sizing:
		c.size += protowire.SizeTag(number) + protowire.SizeBytes(sizeHeader(h))
	case writing:
		c.out = appendLength(c.out, number, sizeHeader(h))
		visitHeader(c, h)
	case finding:
		c.found = h
	}
}

func sizeHeader(h *raft.RPCHeader) int {
	c := coder{mode: sizing}
	visitHeader(&c, h)
	return c.size
}

// The functions below size and encode single fields. As usual in protobuf, they leave out zero
// values.

func sizeUint(number protowire.Number, v uint64) int {
	if v == 0 {
		return 0
	}
	return protowire.SizeTag(number) + protowire.SizeVarint(v)
}

func appendUint(b []byte, number protowire.Number, v uint64) []byte {
	if v == 0 {
		return b
	}
	return protowire.AppendVarint(protowire.AppendTag(b, number, protowire.VarintType), v)
}

func sizeBytes(number protowire.Number, v []byte) int {
	if len(v) == 0 {
		return 0
	}
	return protowire.SizeTag(number) + protowire.SizeBytes(len(v))
}

func appendBytes(b []byte, number protowire.Number, v []byte) []byte {
	if len(v) == 0 {
		return b
	}
	return append(appendLength(b, number, len(v)), v...)
}

// appendLength appends the tag and length of a length-delimited field.
func appendLength(b []byte, number protowire.Number, size int) []byte {
	return protowire.AppendVarint(protowire.AppendTag(b, number, protowire.BytesType), uint64(size))
}
