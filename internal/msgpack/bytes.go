package msgpack

import (
	"errors"
	"fmt"
	"io"
	"math"
	"time"
)

// Bytes decodes consecutive values from a byte slice. It never allocates more than the size of its
// input, whatever lengths the input claims. After an error its position is undefined.
//
// The methods that read an integer, a boolean, a time or bytes return the zero value for a msgpack
// nil.
type Bytes struct{ rest []byte }

// NewBytes returns a decoder of b. Slices read from it may alias b.
func NewBytes(b []byte) *Bytes { return &Bytes{rest: b} }

// Len returns the number of bytes not yet read.
func (d *Bytes) Len() int { return len(d.rest) }

// Kind returns the kind of the next value without reading it.
func (d *Bytes) Kind() Kind {
	if len(d.rest) == 0 {
		return KindInvalid
	}
	return kinds[d.rest[0]]
}

// Cut skips the bytes of prefix if they are next, and reports whether they were.
func (d *Bytes) Cut(prefix string) bool {
	if len(d.rest) < len(prefix) || string(d.rest[:len(prefix)]) != prefix {
		return false
	}
	d.rest = d.rest[len(prefix):]
	return true
}

// ReadNil reads a nil if one is next, and reports whether it was.
func (d *Bytes) ReadNil() bool {
	if d.Kind() != KindNil {
		return false
	}
	d.rest = d.rest[1:]
	return true
}

// ReadMapHeader reads the header of a msgpack map and returns its number of key-value pairs. It
// fails if the input is too short for so many.
func (d *Bytes) ReadMapHeader() (int, error) { return d.readContainer(KindMap, 2) }

// ReadArrayHeader reads the header of a msgpack array and returns its number of elements. It fails
// if the input is too short for so many.
func (d *Bytes) ReadArrayHeader() (int, error) { return d.readContainer(KindArray, 1) }

// readContainer reads the header of a msgpack map or array and returns its number of elements. It
// fails if the input is too short for so many elements of size bytes each.
func (d *Bytes) readContainer(kind Kind, size uint64) (int, error) {
	if err := d.expect(kind); err != nil {
		return 0, err
	}
	n, err := d.readLength()
	if err != nil {
		return 0, err
	}
	if n > uint64(len(d.rest))/size {
		return 0, io.ErrUnexpectedEOF
	}
	return int(n), nil
}

// ReadBytes decodes the next value, a string or an array of integers, as a byte slice that may
// alias the input; nil gives a nil slice. As in go-msgpack, a map counts as an array of alternating
// keys and values.
func (d *Bytes) ReadBytes() ([]byte, error) {
	switch d.Kind() {
	case KindNil:
		d.rest = d.rest[1:]
		return nil, nil
	case KindArray:
		n, err := d.ReadArrayHeader()
		return d.readNumbers(n, err)
	case KindMap:
		n, err := d.ReadMapHeader()
		return d.readNumbers(2*n, err)
	default:
		return d.readRaw()
	}
}

// ReadString decodes the next value, a string or a container of byte values, as a Go string.
func (d *Bytes) ReadString() (string, error) {
	b, err := d.ReadBytes()
	return string(b), err
}

func (d *Bytes) readRaw() ([]byte, error) {
	if err := d.expect(KindRaw); err != nil {
		return nil, err
	}
	n, err := d.readLength()
	if err != nil {
		return nil, err
	}
	return d.take(n)
}

// readNumbers reads n integers as bytes. n and err are the results of reading the header of the
// array or map. If err is not nil, readNumbers just returns it.
func (d *Bytes) readNumbers(n int, err error) ([]byte, error) {
	if err != nil {
		return nil, err
	}
	b := make([]byte, n)
	for i := range b {
		if b[i], err = d.ReadUint8(); err != nil {
			return nil, err
		}
	}
	return b, nil
}

// ReadUint decodes the next msgpack integer, of any width, as a uint64. A negative integer is an
// error.
func (d *Bytes) ReadUint() (uint64, error) {
	v, negative, err := d.readInteger()
	if err == nil && negative {
		return 0, fmt.Errorf("msgpack: negative number %d", int64(v))
	}
	return v, err
}

// ReadUint8 reads an unsigned integer, and fails if it does not fit in eight bits.
func (d *Bytes) ReadUint8() (uint8, error) {
	v, err := d.ReadUint()
	if err == nil && v > math.MaxUint8 {
		return 0, errOverflow(v)
	}
	return uint8(v), err
}

// ReadInt reads an integer of any width, and fails if it does not fit an int64.
func (d *Bytes) ReadInt() (int64, error) {
	v, negative, err := d.readInteger()
	if err == nil && !negative && v > math.MaxInt64 {
		return 0, errOverflow(v)
	}
	return int64(v), err
}

func errOverflow(v uint64) error { return fmt.Errorf("msgpack: number %d is too large", v) }

// readInteger decodes the next msgpack integer. v holds its 64 bits in two's complement, and
// negative reports its sign.
func (d *Bytes) readInteger() (v uint64, negative bool, err error) {
	if d.ReadNil() {
		return 0, false, nil
	}
	if err := d.expect(KindInt); err != nil {
		return 0, false, err
	}
	c := d.rest[0]
	d.rest = d.rest[1:]
	if widths[c] == 0 {
		v, negative = integerIn(c)
		return v, negative, nil
	}
	v, err = d.bigEndian(widths[c])
	v, negative = integerBehind(c, v)
	return v, negative, err
}

// ReadBool reads a boolean; the integers 0 and 1 are booleans too.
func (d *Bytes) ReadBool() (bool, error) {
	if len(d.rest) == 0 {
		return false, io.ErrUnexpectedEOF
	}
	switch c := d.rest[0]; c {
	case nilByte, falseByte, 0:
		d.rest = d.rest[1:]
		return false, nil
	case trueByte, 1:
		d.rest = d.rest[1:]
		return true, nil
	default:
		return false, errKind(KindBool, c)
	}
}

// ReadTime reads a time in either format (see AppendTime and AppendTimestamp) or
// as msgpack's timestamp extension.
func (d *Bytes) ReadTime() (time.Time, error) {
	switch d.Kind() {
	case KindNil:
		d.rest = d.rest[1:]
		return time.Time{}, nil
	case KindExt:
		return d.readTimeExt()
	default:
		return d.readTimeRaw()
	}
}

func (d *Bytes) readTimeRaw() (time.Time, error) {
	short := len(d.rest) > 0 && d.rest[0]&^0x1f == fixRaw
	p, err := d.readRaw()
	if err != nil {
		return time.Time{}, err
	}
	return parseTime(p, short)
}

// timestampTag is the type of msgpack's timestamp extension, -1.
const timestampTag = 0xff

func (d *Bytes) readTimeExt() (time.Time, error) {
	tag, p, err := d.readExt()
	if err != nil {
		return time.Time{}, err
	}
	if tag != timestampTag {
		return time.Time{}, fmt.Errorf("msgpack: extension type %d is not a timestamp", int8(tag))
	}
	return parseTimestamp(p)
}

func (d *Bytes) readExt() (tag byte, payload []byte, err error) {
	n, err := d.readLength()
	if err != nil {
		return 0, nil, err
	}
	b, err := d.take(n + 1)
	if err != nil {
		return 0, nil, err
	}
	return b[0], b[1:], nil
}

// maxDepth limits the nesting of containers.
const maxDepth = 1024

var errDepth = errors.New("msgpack: nested too deep")

// Skip discards one value of any kind, including nested values.
func (d *Bytes) Skip() error { return d.skip(maxDepth) }

func (d *Bytes) skip(depth int) error {
	var n int
	var err error
	switch d.Kind() {
	case KindNil, KindBool:
		d.rest = d.rest[1:]
	case KindInt:
		_, _, err = d.readInteger()
	case KindFloat:
		_, err = d.take(1 + 4<<(d.rest[0]-float32Byte))
	case KindRaw:
		_, err = d.readRaw()
	case KindExt:
		_, _, err = d.readExt()
	case KindArray:
		n, err = d.ReadArrayHeader()
	case KindMap:
		n, err = d.ReadMapHeader()
		n *= 2
	default:
		err = d.expect(KindInvalid)
	}
	if n > 0 && depth == 0 {
		return errDepth
	}
	for ; n > 0 && err == nil; n-- {
		err = d.skip(depth - 1)
	}
	return err
}

// expect fails unless the next value is of the given kind.
func (d *Bytes) expect(kind Kind) error {
	if len(d.rest) == 0 {
		return io.ErrUnexpectedEOF
	}
	if c := d.rest[0]; kinds[c] != kind || kind == KindInvalid {
		return errKind(kind, c)
	}
	return nil
}

// readLength reads the header of a string, a container or an extension, and returns its length.
func (d *Bytes) readLength() (uint64, error) {
	c := d.rest[0]
	d.rest = d.rest[1:]
	if widths[c] == 0 {
		return lengthIn(c), nil
	}
	return d.bigEndian(widths[c])
}

// bigEndian reads width bytes as an unsigned integer, most significant byte first.
func (d *Bytes) bigEndian(width uint8) (uint64, error) {
	b, err := d.take(uint64(width))
	var v uint64
	for _, c := range b {
		v = v<<8 | uint64(c)
	}
	return v, err
}

// take consumes the next n bytes of the input and returns them without copying.
func (d *Bytes) take(n uint64) ([]byte, error) {
	if n > uint64(len(d.rest)) {
		return nil, io.ErrUnexpectedEOF
	}
	b := d.rest[:n:n]
	d.rest = d.rest[n:]
	return b, nil
}
