package snapdir

import (
	"encoding/binary"
	"hash/crc64"
)

// This file computes the checksum of a snapshot's state: CRC-64 with the ECMA polynomial, as
// hash/crc64 does. The checksum dominates the CPU time of reading and writing snapshots. On
// processors with carry-less multiplication this package is several times as fast as hash/crc64.

var table = crc64.MakeTable(crc64.ECMA)

// CRC64 is a running checksum. The zero value is the checksum of no data.
type CRC64 uint64

// Write adds p to the checksum. It never fails.
func (d *CRC64) Write(p []byte) (int, error) {
	n := len(p)
	state := uint64(*d)
	if canFold {
		state, p = fold(state, p)
	}
	*d = CRC64(crc64.Update(state, table, p))
	return n, nil
}

// Sum returns the checksum in eight bytes, big-endian.
func (d CRC64) Sum() []byte { return binary.BigEndian.AppendUint64(nil, uint64(d)) }
