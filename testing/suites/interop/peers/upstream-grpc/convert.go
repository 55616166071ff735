package main

import (
	"reflect"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"
)

// convert copies the fields of one struct to the fields with the same names in another. Both
// arguments are pointers. It bridges Raft's messages and the generated protobuf messages,
// which differ in capitalization, in pointers, and in how they store a time.
func convert(to, from any) {
	t, f := reflect.ValueOf(to).Elem(), reflect.ValueOf(from).Elem()
	for i := range t.NumField() {
		name := t.Type().Field(i).Name
		source := f.FieldByNameFunc(func(s string) bool { return strings.EqualFold(s, name) })
		if t.Type().Field(i).IsExported() && source.IsValid() {
			convertValue(t.Field(i), source)
		}
	}
}

func convertValue(to, from reflect.Value) {
	switch v := from.Interface().(type) {
	case time.Time:
		to.Set(reflect.ValueOf(timestamppb.New(v)))
		return
	case *timestamppb.Timestamp:
		to.Set(reflect.ValueOf(v.AsTime()))
		return
	case []byte:
		to.SetBytes(v)
		return
	}
	switch {
	case from.Kind() == reflect.Slice:
		for i := range from.Len() {
			e := reflect.New(to.Type().Elem().Elem())
			convert(e.Interface(), from.Index(i).Interface())
			to.Set(reflect.Append(to, e))
		}
	case from.Kind() == reflect.Struct: // the destination is a pointer
		to.Set(reflect.New(to.Type().Elem()))
		convert(to.Interface(), from.Addr().Interface())
	case from.Kind() == reflect.Pointer:
		if !from.IsNil() {
			convert(to.Addr().Interface(), from.Interface())
		}
	default:
		to.Set(from.Convert(to.Type()))
	}
}
