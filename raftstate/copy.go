package raftstate

import (
	"math"
	"reflect"
	"time"
)

// deepCopy returns a deep copy of v, whose type is described by c.
func deepCopy[T any](c *codec, v T) T {
	if c.copiesByAssignment {
		return v
	}
	// Taking the address of v instead would move v to the heap even if an assignment suffices.
	copied := new(T)
	*copied = v
	c.deepCopyInPlace(addressableValue(copied))
	return *copied
}

// deepCopyReflected returns an addressable deep copy of v, whose dynamic type is described by c.
func deepCopyReflected(c *codec, v reflect.Value) reflect.Value {
	copied := addressableCopy(c, v)
	c.deepCopyInPlace(copied)
	return copied
}

// addressableCopy returns an addressable shallow copy of v, whose dynamic type is described by c.
func addressableCopy(c *codec, v reflect.Value) reflect.Value {
	copied := reflect.New(c.typ).Elem()
	copied.Set(v)
	return copied
}

// deepCopyInPlace turns v, a shallow copy, into a deep copy that shares no mutable memory with the
// original. It also drops the details that a snapshot would lose: time zones, monotonic clock
// readings, the bits of a NaN, and spare capacity.
func (c *codec) deepCopyInPlace(v reflect.Value) {
	if c.copiesByAssignment {
		return
	}
	switch c.kind {
	case floatKind:
		if math.IsNaN(v.Float()) {
			v.SetFloat(math.NaN())
		}
	case timeKind:
		t := asTime(v)
		*t = t.UTC()
	case structKind:
		for _, f := range c.fields {
			f.deepCopyInPlace(v.Field(f.index))
		}
	case sliceKind:
		if v.Len() == 0 {
			v.SetZero()
			return
		}
		fresh := reflect.MakeSlice(c.typ, v.Len(), v.Len())
		reflect.Copy(fresh, v)
		v.Set(fresh)
		fallthrough
	case arrayKind:
		for i := 0; !c.elem.copiesByAssignment && i < v.Len(); i++ {
			c.elem.deepCopyInPlace(v.Index(i))
		}
	}
}

// addressableValue returns *p as an addressable reflect.Value.
func addressableValue[T any](p *T) reflect.Value { return reflect.ValueOf(p).Elem() }

// asTime returns a pointer to v, which must be an addressable time.Time.
func asTime(v reflect.Value) *time.Time { return v.Addr().Interface().(*time.Time) }

// asMap returns a pointer to v, which must be an addressable Map.
func asMap(v reflect.Value) anyMap { return v.Addr().Interface().(anyMap) }
