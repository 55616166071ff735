//go:build cgo

package raftmdb

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
)

// The seal is a checksum that Close writes over the data that has no checksum of its own: term and
// vote, the commit index, and the indexes of the entries. The seal is checked only if nothing was
// written to the file after it. A program that does not update the seal, such as raft-mdb, can
// therefore write to the file without making it look damaged.

var (
	keySeal  = []byte("seal")
	sumTable = crc32.MakeTable(crc32.Castagnoli)
)

// seal stores a checksum of the stable values and log indexes, from which the next open detects
// damage. The ID of the transaction is stored with the checksum. LMDB's two meta pages describe the
// last two transactions. This transaction writes only the checksum, so afterwards all stored data
// is reachable from either meta page.
func (s *MDBStore) seal(tx txn) error {
	sum, err := s.sumOf(tx)
	if err != nil {
		return err
	}
	return tx.put(s.meta, keySeal, binary.BigEndian.AppendUint32(uint64Bytes(tx.id()), sum))
}

// checkSeal returns an error if the file's content does not match the checksum written by Close,
// provided that nothing was written since.
func (s *MDBStore) checkSeal(tx txn) error {
	seal, err := tx.get(s.meta, keySeal)
	if err == errNotFound || err == nil && (len(seal) != 12 || binary.BigEndian.Uint64(seal) != tx.id()) {
		return nil
	}
	sum, sumErr := s.sumOf(tx)
	if err := errors.Join(err, sumErr); err != nil {
		return err
	}
	if binary.BigEndian.Uint32(seal[8:]) != sum {
		return errors.New("the term, the vote or the log has changed since the file was closed")
	}
	return nil
}

// sumOf returns a CRC-32C of the stable store's keys and values, the log's indexes and the commit
// index. Close stores it so that the next open can detect damage.
func (s *MDBStore) sumOf(tx txn) (sum uint32, err error) {
	add := func(b []byte) {
		sum = crc32.Update(sum, sumTable, binary.BigEndian.AppendUint32(nil, uint32(len(b))))
		sum = crc32.Update(sum, sumTable, b)
	}
	err = tx.each(s.conf, func(key, val []byte) {
		add(key)
		add(val)
	})
	if err != nil {
		return 0, err
	}
	if err := tx.each(s.logs, func(key, _ []byte) { add(key) }); err != nil {
		return 0, err
	}
	commit, err := tx.get(s.meta, keyCommit)
	if err != nil && err != errNotFound {
		return 0, err
	}
	add(commit)
	return sum, nil
}
