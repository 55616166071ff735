package main

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
)

// A digest is a hash of a set of key-value pairs that does not depend on their order. It is the sum
// of the SHA-256 hashes of all pairs; each hash is added as four 64-bit integers that wrap around.
// Adding or removing a pair therefore takes constant time, and two nodes with the same pairs have
// the same digest.
//
// A digest detects accidental differences between nodes. It does not resist an attacker who chooses
// keys and values to produce a collision.
type digest [4]uint64

// digestOf hashes one key and its value. The key's length is hashed first, so that moving a byte
// from the key to the value changes the hash.
func digestOf(key string, value []byte) digest {
	head := make([]byte, 0, binary.MaxVarintLen64+len(key))
	head = binary.AppendUvarint(head, uint64(len(key)))
	head = append(head, key...)
	h := sha256.New()
	h.Write(head)
	h.Write(value)
	return digestFrom([sha256.Size]byte(h.Sum(nil)))
}

func digestFrom(b [sha256.Size]byte) (d digest) {
	for i := range d {
		d[i] = binary.BigEndian.Uint64(b[8*i:])
	}
	return d
}

func (d digest) bytes() (b [sha256.Size]byte) {
	for i, lane := range d {
		binary.BigEndian.PutUint64(b[8*i:], lane)
	}
	return b
}

func (d *digest) add(fact digest) {
	for i := range d {
		d[i] += fact[i]
	}
}

func (d *digest) remove(fact digest) {
	for i := range d {
		d[i] -= fact[i]
	}
}

func (d digest) String() string {
	b := d.bytes()
	return hex.EncodeToString(b[:])
}

// etag formats the digest of one key-value pair as an HTTP ETag.
func (d digest) etag() string { return fmt.Sprintf("%q", d.String()) }
