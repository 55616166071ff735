package raftonce

import (
	"bytes"
	"maps"
)

// A Store holds the records of used tickets, and nothing else. It is part of the FSM's state:
// snapshots include it, Restore replaces it, and on disk it is written in the command's
// transaction.
//
// Keys are at most 49 bytes of ASCII, and values are never empty. This package never modifies a
// slice that it has passed to Put or received from Get. It uses a result of Get only until it next
// calls the Store.
type Store interface {
	Get(key []byte) ([]byte, error) // nil and no error for a missing key
	Put(key, value []byte) error
	Delete(key []byte) error
}

// Map is a [Store] in memory; pass a *Map. The zero Map is empty and ready for use. A Map can be
// encoded with encoding/json and encoding/gob. Decode into a new Map, because both packages keep
// the keys that a map already has. Like any map, it is not safe for concurrent use.
type Map map[string][]byte

// Clone returns a copy for FSM.Snapshot, which may be encoded while Apply goes on with the
// original. The copy is shallow, which is enough because values are never modified in place.
func (m Map) Clone() Map { return maps.Clone(m) }

// Get returns a copy of the key's value, or nil.
func (m Map) Get(key []byte) ([]byte, error) { return bytes.Clone(m[string(key)]), nil }

// Put stores a copy of value.
func (m *Map) Put(key, value []byte) error {
	if *m == nil {
		*m = Map{}
	}
	(*m)[string(key)] = bytes.Clone(value)
	return nil
}

// Delete removes the key, if it is there.
func (m Map) Delete(key []byte) error {
	delete(m, string(key))
	return nil
}
