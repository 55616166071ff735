package wal

import (
	"encoding/binary"
	"errors"
	"maps"
	"slices"

	"github.com/hashicorp/raft"
)

// SortedValues returns the values of a map in the order of their keys.
func SortedValues(values map[string][]byte) (sorted []raft.StableValue) {
	for _, key := range slices.Sorted(maps.Keys(values)) {
		sorted = append(sorted, raft.StableValue{Key: []byte(key), Bytes: values[key]})
	}
	return sorted
}

// AppendValues appends stable values: each key and each value after its length. A number takes 8 bytes, big-endian.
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

// CutBytes splits b after a string of bytes that is preceded by its length as a varint.
func CutBytes(b []byte) (val, rest []byte, ok bool) {
	n, k := binary.Uvarint(b)
	if k <= 0 || n > uint64(len(b)-k) {
		return nil, nil, false
	}
	return b[k : k+int(n)], b[k+int(n):], true
}
