package msgpack

// Struct begins to read a struct, which may be encoded as a map of names to values or as an array
// of values in declaration order.
func (d *Stream) Struct() Fields {
	f := Fields{d: d}
	c := d.next()
	switch kinds[c] {
	case KindNil:
		f.Nil = true
	case KindMap:
		f.left = d.length(c)
	case KindArray:
		f.left, f.isArray = d.length(c), true
	default:
		d.Fail(errKind(KindMap, c))
	}
	return f
}

// Fields matches the fields of an encoded struct against those that the caller knows. In each pass
// of the loop the caller offers all of its fields:
//
//	for f := d.Struct(); f.More(); {
//		if f.Is("Index", 0) {
//			v.Index = d.Uint()
//		}
//		if f.Is("Term", 1) {
//			v.Term = d.Uint()
//		}
//	}
//
// Fields may arrive in any order, and unknown ones are skipped. One pass suffices if they arrive in
// the order offered; go-msgpack writes them sorted by name.
type Fields struct {
	// Nil is true if the input has nil in place of the struct.
	Nil bool

	isArray bool
	pending bool // the next field has been identified, but its value has not been read
	matched bool // Is has returned true in this pass

	d     *Stream
	left  uint64 // fields that have not been identified
	begun uint64 // the number of fields identified so far
	name  []byte // the map key of the pending field; points into the stream's buffer
}

// More reports whether the encoded struct has fields left to read. It first skips a field that the
// caller did not recognize. It returns false after an error.
func (f *Fields) More() bool {
	if f.pending && !f.matched {
		f.d.Skip()
		f.pending = false
	}
	f.matched = false
	return (f.pending || f.left > 0) && f.d.err == nil
}

// Is reports whether the next field is the one with this name and this position in the struct's
// declaration. If so, the caller must read its value.
func (f *Fields) Is(name string, position uint64) bool {
	if !f.pending {
		if f.left == 0 {
			return false
		}
		f.left, f.begun, f.pending = f.left-1, f.begun+1, true
		if !f.isArray {
			if f.d.takeKey(name) { // the usual case: the caller asks in the order of the encoding
				f.pending, f.matched = false, true
				return true
			}
			f.name = f.d.key()
		}
	}
	if string(f.name) == name || f.isArray && f.begun-1 == position {
		f.pending, f.matched = false, true
		return true
	}
	return false
}

// takeKey consumes the next map key if it equals name, has the shortest encoding, and is already
// buffered. Otherwise it consumes nothing and returns false.
func (d *Stream) takeKey(name string) bool {
	size := 1 + len(name)
	if d.err != nil || len(name) > 0x1f || d.r.Buffered() < size {
		return false
	}
	b, _ := d.r.Peek(size)
	if b[0] != fixRaw|byte(len(name)) || string(b[1:]) != name {
		return false
	}
	_, _ = d.r.Discard(size)
	return true
}

// key reads the name of a field. The result is valid until the next read.
func (d *Stream) key() []byte {
	c := d.next()
	switch kinds[c] {
	case KindNil: // an empty name
		return nil
	case KindRaw:
		return d.short(d.length(c))
	case KindArray:
		return d.byteArray(d.length(c), MaxBytes)
	default:
		d.Fail(errKind(KindRaw, c))
		return nil
	}
}
