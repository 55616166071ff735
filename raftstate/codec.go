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
	copiesByAssignment bool    // An assignment is a complete copy.
	key                *codec  // The keys of a Map.
	elem               *codec  // The elements of an array, a slice or a Map.
	fields             []field // The fields of a struct, sorted by name.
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

// A field describes one field of a struct: its type's codec, its name in the encoding, and its
// index for reflect.Value.Field.
type field struct {
	*codec
	name    string // The stored name.
	jsonKey string // The encoded name, with its colon.
	index   int
}

// holdsBytes reports whether the elements of an array or slice are bytes.
func (c *codec) holdsBytes() bool { return c.elem.typ.Kind() == reflect.Uint8 }

// codecs caches the results of codecOf by reflect.Type.
var codecs sync.Map

// codecFor returns the codec of T. It panics if T cannot be replicated.
func codecFor[T any]() *codec { return codecOf(reflect.TypeFor[T]()) }

// codecOf returns the codec of a type. It panics if the type cannot be replicated.
func codecOf(t reflect.Type) *codec {
	if c, ok := codecs.Load(t); ok {
		return c.(*codec)
	}
	c, err := compile(t, t.String(), nil)
	if err != nil {
		panic(fmt.Errorf("raftstate: %w", err))
	}
	codecs.Store(t, c)
	return c
}

// compile builds the codec of t, or says why t cannot be replicated. path names t's place in
// errors, such as "State.Items[]". outer lists the types that enclose t, to detect recursive types.
// Floats and times are not copied by assignment, because their copies normalize NaNs and time
// zones.
func compile(t reflect.Type, path string, outer []reflect.Type) (_ *codec, err error) {
	if err := checkType(t, outer); err != nil {
		return nil, fmt.Errorf("%s has the type %s, which %w", path, t, err)
	}
	c := &codec{typ: t}
	outer = append(outer, t)
	switch zero := reflect.Zero(t); {
	case t.Kind() == reflect.Bool:
		c.kind, c.copiesByAssignment = boolKind, true
	case zero.CanInt():
		c.kind, c.copiesByAssignment = intKind, true
	case zero.CanUint():
		c.kind, c.copiesByAssignment = uintKind, true
	case zero.CanFloat():
		c.kind = floatKind
	case t.Kind() == reflect.String:
		c.kind, c.copiesByAssignment = stringKind, true
	case t == reflect.TypeFor[time.Time]():
		c.kind = timeKind
	case t.Kind() == reflect.Slice:
		c.kind = sliceKind
		c.elem, err = compile(t.Elem(), path+"[]", outer)
	case t.Kind() == reflect.Array:
		c.kind = arrayKind
		c.elem, err = compile(t.Elem(), path+"[]", outer)
		c.copiesByAssignment = err == nil && c.elem.copiesByAssignment
	case isMap(t):
		err = c.compileMap(path, outer)
	default:
		err = c.compileStruct(path, outer)
	}
	return c, err
}

// checkType returns an error that says why t cannot be replicated, and what to use instead, or else
// nil. It does not check t's fields or elements. outer lists the types that enclose t.
func checkType(t reflect.Type, outer []reflect.Type) error {
	if slices.Contains(outer, t) {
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

// isMap reports whether t is an instance of Map. Its methods cannot tell, because a struct that
// embeds a Map has them too.
func isMap(t reflect.Type) bool {
	return t.PkgPath() == reflect.TypeFor[Tx]().PkgPath() && strings.HasPrefix(t.Name(), "Map[")
}

// compileMap completes the codec of a Map with those of its keys and values. See compile for the
// arguments.
func (c *codec) compileMap(path string, outer []reflect.Type) (err error) {
	// An assignment is a complete copy of a Map, because its tree is immutable.
	c.kind, c.copiesByAssignment = mapKind, true
	key, value := asMap(reflect.New(c.typ).Elem()).types()
	c.key, err = compile(key, "the key of "+path, outer)
	if err != nil {
		return err
	}
	if c.key.kind == floatKind {
		return fmt.Errorf("the key of %s has the type %s, in which NaN has no order: use a string or int64", path, key)
	}
	c.elem, err = compile(value, path+"[]", outer)
	return err
}

// compileStruct completes the codec of a struct with those of its fields. See compile for the
// arguments.
func (c *codec) compileStruct(path string, outer []reflect.Type) error {
	// An assignment is a complete copy of the struct if that holds for all its fields.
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
		if slices.ContainsFunc(c.fields, func(other field) bool { return other.name == name }) {
			return fmt.Errorf("%s has two fields that are stored as %s: rename the newer one", path, name)
		}
		part, err := compile(f.Type, path+"."+f.Name, outer)
		if err != nil {
			return err
		}
		c.fields = append(c.fields, field{part, name, string(appendString(nil, name)) + ":", i})
		c.copiesByAssignment = c.copiesByAssignment && part.copiesByAssignment
	}
	slices.SortFunc(c.fields, func(a, b field) int { return strings.Compare(a.name, b.name) })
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
