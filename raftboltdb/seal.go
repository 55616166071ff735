package raftboltdb

import (
	"encoding/binary"
	"errors"
	"hash/crc32"

	"go.etcd.io/bbolt"
)

// The seal is a checksum that Close writes. It covers the data that has no checksum of its own:
// term and vote, the commit index, and the indexes of the entries. The seal is checked only if the
// file's last transaction wrote it. A program that does not update the seal, such as
// hashicorp/raft, can therefore write to the file without making the file look damaged.

var (
	keySeal  = []byte("seal")
	sumTable = crc32.MakeTable(crc32.Castagnoli)
)

// seal stores a checksum of the stable values and log indexes, together with the ID of the
// transaction. The checksum is used to detect damage when the file is next opened. Sealing also
// protects against a damaged meta page. bbolt's two meta pages describe the last two transactions.
// This transaction writes only the checksum, so afterwards all data can be reached from either
// page.
func (s *BoltStore) seal() error {
	s.writing.Lock()
	defer s.writing.Unlock()
	return s.transact(func(tx *bbolt.Tx) error {
		// Store the free list: boltdb/bolt, which raft-boltdb v1 uses, can't open a file without
		// it.
		s.db.NoFreelistSync = false
		meta, err := tx.CreateBucketIfNotExists(bucketMeta)
		if err != nil {
			return err
		}
		rec := binary.BigEndian.AppendUint64(nil, uint64(tx.ID()))
		return meta.Put(keySeal, binary.BigEndian.AppendUint32(rec, sumOf(tx)))
	})
}

// checkSeal returns an error if the file's content does not match the checksum written by Close. It
// skips the check if the file has been written to since that Close.
func checkSeal(tx *bbolt.Tx) error {
	meta := tx.Bucket(bucketMeta)
	if meta == nil || tx.Bucket(bucketConf) == nil || tx.Bucket(bucketLogs) == nil {
		return nil
	}
	rec := meta.Get(keySeal)
	if len(rec) != 12 || binary.BigEndian.Uint64(rec) != uint64(tx.ID()) || binary.BigEndian.Uint32(rec[8:]) == sumOf(tx) {
		return nil
	}
	return errors.New("the term, the vote or the log has changed since the file was closed")
}

// sumOf returns a CRC-32C of the stable values, the indexes of all log entries and the commit
// index.
func sumOf(tx *bbolt.Tx) (sum uint32) {
	add := func(b []byte) {
		var size [4]byte
		binary.BigEndian.PutUint32(size[:], uint32(len(b)))
		sum = crc32.Update(crc32.Update(sum, sumTable, size[:]), sumTable, b)
	}
	_ = tx.Bucket(bucketConf).ForEach(func(key, val []byte) error {
		add(key)
		add(val)
		return nil
	})
	logs := tx.Bucket(bucketLogs).Cursor()
	for key, _ := logs.First(); key != nil; key, _ = logs.Next() {
		add(key)
	}
	add(tx.Bucket(bucketMeta).Get(keyCommit))
	return sum
}
