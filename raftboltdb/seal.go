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
//
// Close must not read a long log, so the store keeps the sum of the log's keys in memory: verify
// adds them up when the file is opened, and each transaction adds and subtracts its own.

var (
	keySeal = []byte("seal2")

	// keyOldSeal is the key of the seal of releases 2 to 6, whose checksum is that of oldSumOf.
	keyOldSeal = []byte("seal")

	sumTable = crc32.MakeTable(crc32.Castagnoli)
)

// keySum is the sum of the CRC-32C of some keys of the log, modulo 2³².
type keySum uint32

func sumOfKey(key []byte) keySum { return keySum(crc32.Checksum(key, sumTable)) }

// sumOfKeys reads all keys of the log and returns their sum.
func sumOfKeys(tx *bbolt.Tx) (sum keySum) {
	eachKey(tx, func(key []byte) { sum += sumOfKey(key) })
	return sum
}

// eachKey calls visit with the keys of the log, in order. The file may lack the log's bucket.
func eachKey(tx *bbolt.Tx, visit func(key []byte)) {
	logs := tx.Bucket(bucketLogs)
	if logs == nil {
		return
	}
	c := logs.Cursor()
	for key, _ := c.First(); key != nil; key, _ = c.Next() {
		visit(key)
	}
}

// changeKeys adds change to the sum of the log's keys if the transaction is committed.
func (s *BoltStore) changeKeys(tx *bbolt.Tx, change keySum) {
	tx.OnCommit(func() { s.keys += change })
}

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
		// A compaction of the file numbers the transactions anew, so an old seal could pass for
		// valid again.
		if err := meta.Delete(keyOldSeal); err != nil {
			return err
		}
		rec := binary.BigEndian.AppendUint64(nil, uint64(tx.ID()))
		return meta.Put(keySeal, binary.BigEndian.AppendUint32(rec, sumOf(tx, s.keys)))
	})
}

// checkSeal returns an error if the file's content does not match the checksum written by Close. It
// skips the check if the file has been written to since that Close. keys is the sum of the keys
// that the log has now.
func checkSeal(tx *bbolt.Tx, keys keySum) error {
	if tx.Bucket(bucketMeta) == nil || tx.Bucket(bucketConf) == nil || tx.Bucket(bucketLogs) == nil {
		return nil
	}
	isIntact := true
	if sum, ok := sealedSum(tx, keyOldSeal); ok {
		isIntact = sum == oldSumOf(tx)
	} else if sum, ok := sealedSum(tx, keySeal); ok {
		isIntact = sum == sumOf(tx, keys)
	}
	if !isIntact {
		return errors.New("the term, the vote or the log has changed since the file was closed")
	}
	return nil
}

// sealedSum returns the checksum of the seal under a key; ok is false unless the file's last
// transaction has written that seal.
func sealedSum(tx *bbolt.Tx, key []byte) (sum uint32, ok bool) {
	rec := tx.Bucket(bucketMeta).Get(key)
	if len(rec) != 12 || binary.BigEndian.Uint64(rec) != uint64(tx.ID()) {
		return 0, false
	}
	return binary.BigEndian.Uint32(rec[8:]), true
}

// sumOf returns a CRC-32C of the stable values, the sum of the log's keys and the commit index.
func sumOf(tx *bbolt.Tx, keys keySum) uint32 {
	c := checksumOfValues(tx)
	c.add(binary.BigEndian.AppendUint32(nil, uint32(keys)))
	c.add(tx.Bucket(bucketMeta).Get(keyCommit))
	return c.sum
}

// oldSumOf returns a CRC-32C of the stable values, all keys of the log and the commit index.
func oldSumOf(tx *bbolt.Tx) uint32 {
	c := checksumOfValues(tx)
	eachKey(tx, c.add)
	c.add(tx.Bucket(bucketMeta).Get(keyCommit))
	return c.sum
}

// checksum is the CRC-32C of a series of byte strings, each after its length.
type checksum struct {
	sum  uint32
	size [4]byte // a buffer, which saves an allocation for each string
}

// checksumOfValues returns a checksum that has the stable values and their keys.
func checksumOfValues(tx *bbolt.Tx) *checksum {
	c := new(checksum)
	_ = tx.Bucket(bucketConf).ForEach(func(key, val []byte) error {
		c.add(key)
		c.add(val)
		return nil
	})
	return c
}

func (c *checksum) add(b []byte) {
	binary.BigEndian.PutUint32(c.size[:], uint32(len(b)))
	c.sum = crc32.Update(crc32.Update(c.sum, sumTable, c.size[:]), sumTable, b)
}
