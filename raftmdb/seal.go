//go:build cgo

package raftmdb

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
)

// The seal is a checksum that Close writes over the data that has no checksum of its own: term and
// vote, the commit index, and the log's first and last index. The seal is checked only if nothing
// was written to the file after it. A program that does not update the seal, such as raft-mdb, can
// therefore write to the file without making it look damaged.
//
// The other indexes need no checksum, which spares Close a walk through the log. verify checks
// their number and their order, so an index can change unnoticed only by moving into an adjacent
// gap of the log. A read of that entry finds the change (explainMissing).

var (
	keySeal = []byte("seal2")

	// keyOldSeal is the key of the seal of releases 2 to 6, which covers all keys of the log.
	keyOldSeal = []byte("seal")

	sumTable = crc32.MakeTable(crc32.Castagnoli)
)

// seal stores a checksum of the stable values and the log's ends, from which the next open detects
// damage. The ID of the transaction is stored with the checksum. LMDB's two meta pages describe the
// last two transactions. This transaction writes only the checksum, so afterwards all stored data
// is reachable from either meta page.
func (s *MDBStore) seal(tx txn) error {
	sum, err := s.sumOf(tx, s.endKeys)
	if err != nil {
		return err
	}
	// A compacting copy numbers the transactions anew, so an old seal could pass for valid again.
	if err := tx.delete(s.meta, keyOldSeal); err != nil && err != errNotFound {
		return err
	}
	return tx.put(s.meta, keySeal, binary.BigEndian.AppendUint32(uint64Bytes(tx.id()), sum))
}

// checkSeal returns an error if the file's content does not match the checksum written by Close,
// provided that nothing was written since.
func (s *MDBStore) checkSeal(tx txn) error {
	logKeys := s.allKeys
	seal, err := s.validSeal(tx, keyOldSeal)
	if err == nil && seal == nil {
		logKeys = s.endKeys
		seal, err = s.validSeal(tx, keySeal)
	}
	if seal == nil {
		return err
	}
	sum, err := s.sumOf(tx, logKeys)
	if err != nil {
		return err
	}
	if binary.BigEndian.Uint32(seal[8:]) != sum {
		return errors.New("the term, the vote or the log has changed since the file was closed")
	}
	return nil
}

// validSeal returns the seal under a key, or nil unless the file's last transaction has written it.
func (s *MDBStore) validSeal(tx txn, key []byte) ([]byte, error) {
	seal, err := tx.get(s.meta, key)
	if err != nil && err != errNotFound {
		return nil, err
	}
	if len(seal) != 12 || binary.BigEndian.Uint64(seal) != tx.id() {
		return nil, nil
	}
	return seal, nil
}

// sumOf returns a CRC-32C of the stable store's keys and values, the keys that logKeys selects from
// the log, and the commit index.
func (s *MDBStore) sumOf(tx txn, logKeys func(txn, func(key []byte)) error) (sum uint32, err error) {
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
	if err := logKeys(tx, add); err != nil {
		return 0, err
	}
	commit, err := tx.get(s.meta, keyCommit)
	if err != nil && err != errNotFound {
		return 0, err
	}
	add(commit)
	return sum, nil
}

// endKeys calls visit with the first and then the last key of the log, unless the log is empty.
func (s *MDBStore) endKeys(tx txn, visit func(key []byte)) error {
	c, err := tx.cursor(s.logs)
	if err != nil {
		return err
	}
	defer c.close()
	for _, move := range []func() (key, val []byte, err error){c.first, c.last} {
		key, _, err := move()
		if err == errNotFound {
			return nil
		}
		if err != nil {
			return err
		}
		visit(key)
	}
	return nil
}

// allKeys calls visit with all keys of the log, in order.
func (s *MDBStore) allKeys(tx txn, visit func(key []byte)) error {
	return tx.each(s.logs, func(key, _ []byte) { visit(key) })
}
