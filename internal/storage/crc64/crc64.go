// Package crc64 computes the checksum of a snapshot's state: CRC-64 with the ECMA polynomial, as
// hash/crc64 does. The checksum dominates the CPU time of reading and writing snapshots. On
// processors with carry-less multiplication this package is several times as fast as hash/crc64.
package crc64

import (
	"encoding/binary"
	"hash/crc64"
)

var table = crc64.MakeTable(crc64.ECMA)

// Digest is a running checksum. The zero value is the checksum of no data.
type Digest uint64

// Write adds p to the checksum. It never fails.
func (d *Digest) Write(p []byte) (int, error) {
	n := len(p)
	state := uint64(*d)
	if canFold {
		state, p = fold(state, p)
	}
	*d = Digest(crc64.Update(state, table, p))
	return n, nil
}

// Sum returns the checksum in eight bytes, big-endian.
func (d Digest) Sum() []byte { return binary.BigEndian.AppendUint64(nil, uint64(d)) }
