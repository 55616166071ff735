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

// decode reads data into v, which must be an addressable zero value.
func decode(data []byte, c *codec, v reflect.Value) error {
	d := decoder{scanner{unread: data}}
	d.value(c, v)
	return d.expectEnd()
}

// value reads the next value into v, which must be an addressable zero value.
func (d *decoder) value(c *codec, v reflect.Value) {
	switch c.kind {
	case boolKind:
		token := d.unquoted()
		v.SetBool(string(token) == "true")
		d.check(v.Bool() || string(token) == "false", c, token)
	case intKind, uintKind:
		d.integer(c, v, d.unquoted())
	case floatKind:
		d.float(c, v)
	case stringKind:
		v.SetString(string(d.quoted()))
	case timeKind:
		d.time(c, asTime(v))
	case sliceKind, arrayKind:
		if c.holdsBytes() {
			d.bytes(c, v)
		} else {
			d.list(c, v)
		}
	case mapKind:
		asMap(v).decode(d, c)
	case structKind:
		d.fields(c, v)
	}
}

// check records an error about a token that does not fit the type c, unless isValid is true.
func (d *decoder) check(isValid bool, c *codec, token []byte) {
	if !isValid {
		d.fail("found %.40q in place of a value of the type %s", token, c.typ)
	}
}

// integer parses a token into the signed or unsigned integer v.
func (d *decoder) integer(c *codec, v reflect.Value, token []byte) {
	if c.kind == intKind {
		n, err := strconv.ParseInt(string(token), 10, c.typ.Bits())
		v.SetInt(n)
		d.check(err == nil, c, token)
	} else {
		n, err := strconv.ParseUint(string(token), 10, c.typ.Bits())
		v.SetUint(n)
		d.check(err == nil, c, token)
	}
}

// float reads a float into v. NaN and the infinities must be in quotes, and other values must not.
func (d *decoder) float(c *codec, v reflect.Value) {
	var token []byte
	isQuoted := d.peek() == '"'
	if isQuoted {
		token = d.quoted()
	} else {
		token = d.unquoted()
	}
	f, err := strconv.ParseFloat(string(token), c.typ.Bits())
	v.SetFloat(f)
	d.check(err == nil && isQuoted == (math.IsNaN(f) || math.IsInf(f, 0)), c, token)
}

// time reads a time, which is a string of RFC 3339, or else an array of Unix seconds and
// nanoseconds.
func (d *decoder) time(c *codec, t *time.Time) {
	if d.peek() == '[' {
		var unix [2]int64
		d.value(codecFor[[2]int64](), valueAt(&unix))
		*t = time.Unix(unix[0], unix[1])
	} else {
		token := d.quoted()
		d.check(t.UnmarshalText(token) == nil, c, token)
	}
	*t = t.UTC()
}

// bytes reads a string of base64 into a slice or an array of bytes.
func (d *decoder) bytes(c *codec, v reflect.Value) {
	token := d.quoted()
	data, err := base64.StdEncoding.AppendDecode(nil, token)
	d.check(err == nil && (c.kind == sliceKind || len(data) == v.Len()), c, token)
	if c.kind == arrayKind {
		copy(v.Bytes(), data)
	} else if len(data) > 0 {
		v.SetBytes(slices.Clip(data))
	}
}

// list reads a JSON array into the slice or array v.
func (d *decoder) list(c *codec, v reflect.Value) {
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
		d.value(c.elem, v.Index(n))
	}
	if c.kind == sliceKind {
		v.SetCap(n)
	} else if n < v.Len() {
		d.fail("found too few elements for the type %s", c.typ)
	}
}

// fields reads a struct. An unknown field is an error, because dropping it would make this server
// differ from those that know the field.
func (d *decoder) fields(c *codec, v reflect.Value) {
	d.expect('{')
	// Both the input and c.fields are sorted by name, and the input omits fields that are zero.
	remaining := c.fields
	for i := 0; d.nextItem(i, '}'); i++ {
		name := d.quoted()
		for len(remaining) > 0 && remaining[0].name != string(name) {
			remaining = remaining[1:]
		}
		if len(remaining) == 0 {
			d.fail("the type %s has no field %.40q here: run a newer binary, or put back a field that was removed or renamed", c.typ, name)
			return
		}
		d.expect(':')
		d.value(remaining[0].codec, v.Field(remaining[0].index))
		remaining = remaining[1:]
	}
}

// key reads a key of a Map, with its colon. An integer key is in quotes, as JSON demands.
func (d *decoder) key(c *codec, v reflect.Value) {
	if c.kind == stringKind {
		d.value(c, v)
	} else {
		d.integer(c, v, d.quoted())
	}
	d.expect(':')
}
