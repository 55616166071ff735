package raftstate

import (
	"encoding/base64"
	"math"
	"reflect"
	"slices"
	"strconv"
	"time"
)

// A decoder reads the values that an encoder writes. Bad input cannot make it recurse without
// bound, because no replicated type contains itself. Its allocations are bounded by the input's
// length: the input states no sizes, and each allocated element has consumed a byte.
type decoder struct{ scanner }

// decode parses data, the JSON of one value of c's type, into v, which must be an addressable zero
// value.
func decode(data []byte, c *codec, v reflect.Value) error {
	d := decoder{scanner{unread: data}}
	d.readValue(c, v)
	return d.expectEnd()
}

// readValue reads the next value into v, which must be an addressable zero value.
func (d *decoder) readValue(c *codec, v reflect.Value) {
	switch c.kind {
	case boolKind:
		token := d.readUnquoted()
		v.SetBool(string(token) == "true")
		d.failUnless(v.Bool() || string(token) == "false", c, token)
	case intKind, uintKind:
		d.parseInteger(c, v, d.readUnquoted())
	case floatKind:
		d.readFloat(c, v)
	case stringKind:
		v.SetString(string(d.readString()))
	case timeKind:
		d.readTime(c, asTime(v))
	case sliceKind, arrayKind:
		if c.holdsBytes() {
			d.readBytes(c, v)
		} else {
			d.readList(c, v)
		}
	case mapKind:
		*d = asMap(v).decode(*d, c)
	case structKind:
		d.readStruct(c, v)
	}
}

// failUnless records the error that token is not a value of c's type, unless isValid is true.
func (d *decoder) failUnless(isValid bool, c *codec, token []byte) {
	if !isValid {
		d.fail("found %.40q in place of a value of the type %s", token, c.typ)
	}
}

// parseInteger parses a token into the signed or unsigned integer v.
func (d *decoder) parseInteger(c *codec, v reflect.Value, token []byte) {
	if c.kind == intKind {
		n, err := strconv.ParseInt(string(token), 10, c.typ.Bits())
		v.SetInt(n)
		d.failUnless(err == nil, c, token)
	} else {
		n, err := strconv.ParseUint(string(token), 10, c.typ.Bits())
		v.SetUint(n)
		d.failUnless(err == nil, c, token)
	}
}

// readFloat reads a float into v. NaN and the infinities must be in quotes, and other values must
// not.
func (d *decoder) readFloat(c *codec, v reflect.Value) {
	var token []byte
	isQuoted := d.peek() == '"'
	if isQuoted {
		token = d.readString()
	} else {
		token = d.readUnquoted()
	}
	f, err := strconv.ParseFloat(string(token), c.typ.Bits())
	v.SetFloat(f)
	d.failUnless(err == nil && isQuoted == (math.IsNaN(f) || math.IsInf(f, 0)), c, token)
}

// readTime reads a time, which is a string of RFC 3339, or else an array of Unix seconds and
// nanoseconds.
func (d *decoder) readTime(c *codec, t *time.Time) {
	if d.peek() == '[' {
		var unix [2]int64
		d.readValue(codecFor[[2]int64](), addressableValue(&unix))
		*t = time.Unix(unix[0], unix[1])
	} else {
		token := d.readString()
		d.failUnless(t.UnmarshalText(token) == nil, c, token)
	}
	*t = t.UTC()
}

// readBytes reads a string of base64 into a slice or an array of bytes.
func (d *decoder) readBytes(c *codec, v reflect.Value) {
	token := d.readString()
	data, err := base64.StdEncoding.AppendDecode(nil, token)
	d.failUnless(err == nil && (c.kind == sliceKind || len(data) == v.Len()), c, token)
	if c.kind == arrayKind {
		copy(v.Bytes(), data)
	} else if len(data) > 0 {
		v.SetBytes(slices.Clip(data))
	}
}

// readList reads a JSON array into the slice or array v.
func (d *decoder) readList(c *codec, v reflect.Value) {
	d.expect('[')
	n := 0
	for ; d.nextItem(n, ']'); n++ {
		if c.kind == sliceKind {
			v.Grow(1)
			v.SetLen(n + 1)
		} else if n == v.Len() {
			d.fail("found too many elements for the type %s", c.typ)
			return
		}
		d.readValue(c.elem, v.Index(n))
	}
	if c.kind == sliceKind {
		v.SetCap(n)
	} else if n < v.Len() {
		d.fail("found too few elements for the type %s", c.typ)
	}
}

// readStruct reads a struct. An unknown field is an error, because dropping it would make this
// server differ from those that know the field.
func (d *decoder) readStruct(c *codec, v reflect.Value) {
	d.expect('{')
	// Both the input and c.fields are sorted by name, and the input omits fields that are zero.
	remaining := c.fields
	for i := 0; d.nextItem(i, '}'); i++ {
		name := d.readString()
		for len(remaining) > 0 && remaining[0].name != string(name) {
			remaining = remaining[1:]
		}
		if len(remaining) == 0 {
			d.fail("the type %s has no field %.40q here: run a newer binary, or put back a field that was removed or renamed", c.typ, name)
			return
		}
		d.expect(':')
		d.readValue(remaining[0].codec, v.Field(remaining[0].index))
		remaining = remaining[1:]
	}
}

// readMapKey reads a key of a Map, with its colon. An integer key is in quotes, as JSON demands.
func (d *decoder) readMapKey(c *codec, v reflect.Value) {
	if c.kind == stringKind {
		d.readValue(c, v)
	} else {
		d.parseInteger(c, v, d.readString())
	}
	d.expect(':')
}
