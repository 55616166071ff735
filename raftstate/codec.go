package raftstate

import (
	"cmp"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"
)

// This file decides which types can be replicated, and describes each by a codec. One invariant
// keeps a server that has restored a snapshot equal to the others: no program can tell the copy of
// a value (copy.go) from its decoded encoding (encode.go, decode.go), and every value enters the
// state as a copy.

// A codec describes the structure of a Go type that can be replicated. Copying, encoding and
// decoding all follow it.
type codec struct {
	typ                reflect.Type
	kind               kind
	copiesByAssignment bool          // An assignment makes a deep copy.
	key                *codec        // The codec of a Map's keys.
	elem               *codec        // The codec of the elements of an array, slice or Map.
	fields             []structField // The fields of a struct, sorted by name.
}

// A kind is a class of types that share an encoding.
type kind uint8

const (
	boolKind kind = iota
	intKind
	uintKind
	floatKind
	stringKind
	timeKind
	sliceKind
	arrayKind
	mapKind
	structKind
)

// A structField describes one field of a struct: its type's codec, its name in the encoding, and
// its index for reflect.Value.Field.
type structField struct {
	*codec
	name    string // The stored name.
	jsonKey string // The encoded name, with its colon.
	index   int
}

// holdsBytes reports whether the elements of an array or slice are bytes.
func (c *codec) holdsBytes() bool { return c.elem.typ.Kind() == reflect.Uint8 }

// codecsByType caches the results of codecOf by reflect.Type.
var codecsByType sync.Map

// codecFor returns the codec of T. It panics if T cannot be replicated.
func codecFor[T any]() *codec { return codecOf(reflect.TypeFor[T]()) }

// codecOf returns the codec of a type. It panics if the type cannot be replicated.
func codecOf(t reflect.Type) *codec {
	if c, ok := codecsByType.Load(t); ok {
		return c.(*codec)
	}
	c, err := buildCodec(t, t.String(), nil)
	if err != nil {
		panic(fmt.Errorf("raftstate: %w", err))
	}
	codecsByType.Store(t, c)
	return c
}

// buildCodec returns the codec of t, or an error that says why t cannot be replicated. path is t's
// name in errors, such as "State.Items[]". enclosing lists the types that contain t, to detect
// recursive types.
func buildCodec(t reflect.Type, path string, enclosing []reflect.Type) (_ *codec, err error) {
	if err := checkReplicable(t, enclosing); err != nil {
		return nil, fmt.Errorf("%s has the type %s, which %w", path, t, err)
	}
	c := &codec{typ: t}
	enclosing = append(enclosing, t)
	switch zero := reflect.Zero(t); {
	case t.Kind() == reflect.Bool:
		c.kind, c.copiesByAssignment = boolKind, true
	case zero.CanInt():
		c.kind, c.copiesByAssignment = intKind, true
	case zero.CanUint():
		c.kind, c.copiesByAssignment = uintKind, true
	case zero.CanFloat():
		c.kind = floatKind // An assignment is not enough: a copy must normalize NaNs.
	case t.Kind() == reflect.String:
		c.kind, c.copiesByAssignment = stringKind, true
	case t == reflect.TypeFor[time.Time]():
		c.kind = timeKind // An assignment is not enough: a copy must be in UTC.
	case t.Kind() == reflect.Slice:
		c.kind = sliceKind
		c.elem, err = buildCodec(t.Elem(), path+"[]", enclosing)
	case t.Kind() == reflect.Array:
		c.kind = arrayKind
		c.elem, err = buildCodec(t.Elem(), path+"[]", enclosing)
		c.copiesByAssignment = err == nil && c.elem.copiesByAssignment
	case isMap(t):
		err = c.initMapCodec(path, enclosing)
	default:
		err = c.initStructCodec(path, enclosing)
	}
	return c, err
}

// checkReplicable returns an error if t cannot be replicated, with advice on what to use instead.
// It does not check t's fields or elements. enclosing lists the types that contain t.
func checkReplicable(t reflect.Type, enclosing []reflect.Type) error {
	if slices.Contains(enclosing, t) {
		return errors.New("contains itself: keep the parts in a raftstate.Map, and refer to them by key")
	}
	switch t.Kind() {
	case reflect.Int:
		return errors.New("overflows sooner on a 32-bit server: use int64")
	case reflect.Uint, reflect.Uintptr:
		return errors.New("overflows sooner on a 32-bit server: use int64 or uint64")
	case reflect.Map:
		return errors.New("has a random order: use a raftstate.Map")
	case reflect.Pointer, reflect.UnsafePointer:
		return errors.New("is a pointer: use the value itself, or its key in a raftstate.Map")
	case reflect.Interface:
		return errors.New("is an interface: use a concrete type, or a struct with a field for each case")
	case reflect.Complex64, reflect.Complex128:
		return errors.New("has no encoding: use two floats")
	case reflect.Chan, reflect.Func:
		return errors.New("is not data: keep it outside of the state and the commands")
	}
	return nil
}

// isMap reports whether t is an instance of the generic type Map. It compares the package and the
// name, because a struct that embeds a Map has the same methods.
func isMap(t reflect.Type) bool {
	return t.PkgPath() == reflect.TypeFor[Tx]().PkgPath() && strings.HasPrefix(t.Name(), "Map[")
}

// initMapCodec makes c the codec of a Map, and builds the codecs of its keys and values. path is
// the Map's name in errors, and enclosing is the chain of types that lead to the keys and values.
func (c *codec) initMapCodec(path string, enclosing []reflect.Type) (err error) {
	// An assignment makes a deep copy of a Map, because no write changes a copy of its tree.
	c.kind, c.copiesByAssignment = mapKind, true
	key, value := asMap(reflect.New(c.typ).Elem()).keyAndValueTypes()
	c.key, err = buildCodec(key, "the key of "+path, enclosing)
	if err != nil {
		return err
	}
	if c.key.kind == floatKind {
		return fmt.Errorf("the key of %s has the type %s, in which NaN has no order: use a string or int64", path, key)
	}
	c.elem, err = buildCodec(value, path+"[]", enclosing)
	return err
}

// initStructCodec makes c the codec of a struct, and builds the codecs of its fields. path is the
// struct's name in errors, and enclosing is the chain of types that lead to the fields.
func (c *codec) initStructCodec(path string, enclosing []reflect.Type) error {
	// An assignment makes a deep copy of the struct if that holds for all its fields.
	c.kind, c.copiesByAssignment = structKind, true
	for i := range c.typ.NumField() {
		f := c.typ.Field(i)
		if !f.IsExported() {
			return fmt.Errorf("%s has the type %s, whose field %s is unexported: %s", path, c.typ, f.Name, adviceForUnexported(c.typ))
		}
		// A tag lets a renamed field keep its stored name.
		name := cmp.Or(f.Tag.Get("raftstate"), f.Name)
		if name == "-" || strings.Contains(name, ",") {
			return fmt.Errorf("%s.%s has the tag %q, but every field is stored, and a tag has no options: give only the former name", path, f.Name, name)
		}
		if slices.ContainsFunc(c.fields, func(other structField) bool { return other.name == name }) {
			return fmt.Errorf("%s has two fields that are stored as %s: rename the newer one", path, name)
		}
		fieldCodec, err := buildCodec(f.Type, path+"."+f.Name, enclosing)
		if err != nil {
			return err
		}
		c.fields = append(c.fields, structField{fieldCodec, name, string(appendString(nil, name)) + ":", i})
		c.copiesByAssignment = c.copiesByAssignment && fieldCodec.copiesByAssignment
	}
	slices.SortFunc(c.fields, func(a, b structField) int { return strings.Compare(a.name, b.name) })
	return nil
}

// adviceForUnexported says what to use in place of a struct that has an unexported field.
func adviceForUnexported(t reflect.Type) string {
	switch {
	case t.PkgPath() == "sync" || t.PkgPath() == "sync/atomic":
		return "use plain values, because commands and readers work on their own copies"
	case t.ConvertibleTo(reflect.TypeFor[time.Time]()):
		return "use time.Time itself"
	// The type is defined from a Map, as in "type T Map[K, V]", and so has the Map's private tree.
	case t.Field(t.NumField()-1).Type.PkgPath() == reflect.TypeOf(Map[string, bool]{}.tree).PkgPath():
		return "use raftstate.Map itself, an alias of it, or a struct that embeds it"
	}
	return "export the field, or store the value as a string or []byte"
}
