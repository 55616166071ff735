package wal

import (
	"encoding/binary"
	"errors"
	"maps"
	"slices"

	"github.com/hashicorp/raft"
)

// SortedValues converts a map into a list of key-value pairs, sorted by key.
func SortedValues(values map[string][]byte) (sorted []raft.StableValue) {
	for _, key := range slices.Sorted(maps.Keys(values)) {
		sorted = append(sorted, raft.StableValue{Key: []byte(key), Bytes: values[key]})
	}
	return sorted
}

// AppendValues appends key-value pairs to b, each key and each value preceded by its length. An
// integer value takes 8 bytes, big-endian.
func AppendValues(b []byte, values []raft.StableValue) []byte {
	for _, v := range values {
		val := v.Bytes
		if val == nil {
			val = binary.BigEndian.AppendUint64(nil, v.Number)
		}
		b = binary.AppendUvarint(b, uint64(len(v.Key)))
		b = append(b, v.Key...)
		b = binary.AppendUvarint(b, uint64(len(val)))
		b = append(b, val...)
	}
	return b
}

// ParseValues decodes the output of AppendValues and adds copies of the values to a map.
func ParseValues(b []byte, values map[string][]byte) error {
	for len(b) > 0 {
		key, rest, ok1 := CutBytes(b)
		val, rest, ok2 := CutBytes(rest)
		if !ok1 || !ok2 {
			return errors.New("stable values are malformed although their checksum is right")
		}
		values[string(key)] = append([]byte{}, val...)
		b = rest
	}
	return nil
}

// CutBytes returns the byte string at the start of b, which has a varint length prefix, and the
// remaining bytes. ok is false if the prefix is invalid or b is too short.
func CutBytes(b []byte) (val, rest []byte, ok bool) {
	n, k := binary.Uvarint(b)
	if k <= 0 || n > uint64(len(b)-k) {
		return nil, nil, false
	}
	return b[k : k+int(n)], b[k+int(n):], true
}
