// Package sample makes values for tests that check that a codec handles every field of a struct.
package sample

import (
	"iter"
	"reflect"
	"time"
)

// Fields yields, for each exported field of a struct type, the field's name and a pointer to a
// struct in which only that field is set. Last it yields "*" and a struct with all fields set.
func Fields(t reflect.Type) iter.Seq2[string, any] {
	return func(yield func(string, any) bool) {
		var f filler
		for _, field := range reflect.VisibleFields(t) {
			if !field.IsExported() || field.Anonymous {
				continue
			}
			one := reflect.New(t)
			f.fill(one.Elem().FieldByIndex(field.Index))
			if !yield(field.Name, one.Interface()) {
				return
			}
		}
		all := reflect.New(t)
		f.fill(all.Elem())
		yield("*", all.Interface())
	}
}

// A filler generates non-zero values from a counter, so that neighboring fields differ and a test
// notices swapped fields.
type filler struct{ count int64 }

func (f *filler) fill(v reflect.Value) {
	f.count++
	switch {
	case v.Type() == reflect.TypeFor[time.Time]():
		v.Set(reflect.ValueOf(time.Unix(f.count, 0).UTC()))
	case v.Kind() == reflect.Bool:
		v.SetBool(true)
	case v.Kind() == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		f.fill(v.Elem())
	case v.Kind() == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		f.fill(v.Index(0))
	case v.Kind() == reflect.Struct:
		for _, field := range v.Fields() {
			if field.CanSet() {
				f.fill(field)
			}
		}
	default: // numbers and strings; Convert panics for any other type
		v.Set(reflect.ValueOf(f.count).Convert(v.Type()))
	}
}
