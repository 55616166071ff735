package raftstate

import (
	"encoding/json"
	"fmt"
)

// This file names the parts of states, commands and results. The recordings of package statetest
// store these names, so they must never change.

const (
	statePath        = "state"
	resultPathPrefix = "result of " // The name of a command follows.
)

// fieldPaths lists c's type and all fields nested in it, each as its path and its kind, such as
// "state.Items[].Price int64". path is the path of the type itself.
func (c *codec) fieldPaths(path string) []string {
	if c.elem != nil {
		return c.elem.fieldPaths(c.elemPath(path))
	}
	paths := []string{c.pathWithKind(path)}
	for _, f := range c.fields {
		paths = append(paths, f.fieldPaths(path+"."+f.name)...)
	}
	return paths
}

// elemPath returns the path of the elements of the Map, array or slice at path, such as
// "state.Items[string]", "state.Items[3]" or "state.Items[]".
func (c *codec) elemPath(path string) string {
	switch c.kind {
	case mapKind:
		return fmt.Sprintf("%s[%s]", path, c.key.typ.Kind())
	case arrayKind:
		return fmt.Sprintf("%s[%d]", path, c.typ.Len())
	default:
		return path + "[]"
	}
}

// pathWithKind returns path followed by the type's kind, such as "state.Count int64". For a Map, an
// array or a slice it describes the elements.
func (c *codec) pathWithKind(path string) string {
	switch {
	case c.elem != nil:
		return c.elem.pathWithKind(c.elemPath(path))
	case c.kind == timeKind:
		return path + " time"
	default:
		return path + " " + c.typ.Kind().String()
	}
}

// A nonZeroFieldSet lists the fields that are not zero in a state or a command's result. A key is a
// field's path and kind, such as "state.Count int64".
//
// Package statetest uses the set to check that a rolling upgrade is safe. A field that a new
// version of the service adds must stay zero until all servers run that version. The encoding omits
// a zero field, so old and new binaries agree. Any other value would make their states differ.
type nonZeroFieldSet map[string]bool

// addEncoded adds the paths of the fields that are present in data, the JSON of a value of the type
// c at path. The encoding omits the fields that are zero.
func (s nonZeroFieldSet) addEncoded(c *codec, path string, data []byte) error {
	var value any
	if err := json.Unmarshal(data, &value); err != nil {
		return err
	}
	s.addDecoded(c, path, value)
	return nil
}

// addDecoded adds the paths of the fields that are present in value, at any depth. value is the
// result of json.Unmarshal into an any. c describes the encoded type, and path is that type's path.
func (s nonZeroFieldSet) addDecoded(c *codec, path string, value any) {
	object, _ := value.(map[string]any)
	for _, f := range c.fields {
		if fieldValue, ok := object[f.name]; ok {
			s[f.pathWithKind(path+"."+f.name)] = true
			s.addDecoded(f.codec, path+"."+f.name, fieldValue)
		}
	}
	// Only a Map, an array or a slice has elements. A Map is a JSON object, and the others are
	// lists.
	if c.elem == nil {
		return
	}
	path = c.elemPath(path)
	for _, elem := range object {
		s.addDecoded(c.elem, path, elem)
	}
	list, _ := value.([]any)
	for _, elem := range list {
		s.addDecoded(c.elem, path, elem)
	}
}
