package msgpack

import "fmt"

// This file interprets the first byte of a value, for both Bytes and Stream. That byte gives the
// value's kind. A small integer or length is part of the byte; a larger one follows it.

// A Kind is the type of an encoded value.
type Kind uint8

const (
	KindInvalid Kind = iota // end of input, or an invalid first byte
	KindNil
	KindBool
	KindInt
	KindFloat
	KindRaw // string or bytes
	KindArray
	KindMap
	KindExt
)

// kinds maps a value's first byte to its kind.
var kinds = func() (all [256]Kind) {
	for c := range all {
		all[c] = kindOf(byte(c))
	}
	return all
}()

func kindOf(c byte) Kind {
	switch {
	case c < fixMap || c >= negativeFixInt || c >= uint8Byte && c <= int64Byte:
		return KindInt
	case c < fixArray || c == map16 || c == map32:
		return KindMap
	case c < fixRaw || c == array16 || c == array32:
		return KindArray
	case c < nilByte || c >= raw8 && c <= raw32 || c >= bin8 && c <= bin32:
		return KindRaw
	case c == nilByte:
		return KindNil
	case c == falseByte || c == trueByte:
		return KindBool
	case c == float32Byte || c == float64Byte:
		return KindFloat
	case c >= ext8 && c <= ext32 || c >= fixExt1 && c <= fixExt16:
		return KindExt
	default:
		return KindInvalid
	}
}

func errKind(want Kind, c byte) error {
	if want == KindInvalid {
		return fmt.Errorf("msgpack: %#x is not a valid first byte of a value", c)
	}
	return fmt.Errorf("msgpack: want %v, have a value that starts with %#x", want, c)
}

// widths maps a value's first byte to the size of the integer or length that follows it.
var widths = [256]uint8{
	uint8Byte: 1, int8Byte: 1, raw8: 1, bin8: 1, ext8: 1,
	uint16Byte: 2, int16Byte: 2, raw16: 2, bin16: 2, ext16: 2, array16: 2, map16: 2,
	uint32Byte: 4, int32Byte: 4, raw32: 4, bin32: 4, ext32: 4, array32: 4, map32: 4,
	uint64Byte: 8, int64Byte: 8,
}

// integerIn decodes a msgpack fixint, a small integer that is stored in the single byte c, as 64
// bits in two's complement.
func integerIn(c byte) (v uint64, negative bool) { return uint64(int8(c)), int8(c) < 0 }

// integerBehind decodes a multi-byte msgpack integer from its format byte c and its payload v. If
// the format is signed, the payload is sign-extended.
func integerBehind(c byte, v uint64) (_ uint64, negative bool) {
	if c <= uint64Byte {
		return v, false
	}
	unused := 64 - 8*widths[c]
	signed := int64(v<<unused) >> unused
	return uint64(signed), signed < 0
}

// lengthIn returns the length contained in the first byte of a string, container or extension.
func lengthIn(c byte) uint64 {
	switch {
	case c >= fixExt1:
		return 1 << (c - fixExt1)
	case c >= fixRaw:
		return uint64(c & 0x1f)
	default:
		return uint64(c & 0x0f)
	}
}

// String returns the kind's name, with an article.
func (k Kind) String() string {
	switch k {
	case KindNil:
		return "nil"
	case KindBool:
		return "a boolean"
	case KindInt:
		return "an integer"
	case KindFloat:
		return "a float"
	case KindRaw:
		return "a string"
	case KindArray:
		return "an array"
	case KindMap:
		return "a map"
	case KindExt:
		return "an extension"
	default:
		return "nothing"
	}
}
