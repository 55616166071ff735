package raftboltdb

import (
	"bytes"
	"encoding/binary"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/storetest"
	"go.etcd.io/bbolt"
)

// The store knows the sum of its keys after every kind of write, also after one that has failed.
func TestSumOfKeysFollowsTheLog(t *testing.T) {
	s := open(t, Options{Path: filepath.Join(t.TempDir(), "raft.db"), NoSync: true})
	file, err := os.Open(s.path)
	must(t, err)
	defer file.Close()
	check := func(call string, err error) {
		t.Helper()
		must(t, err, s.db.View(func(tx *bbolt.Tx) error {
			found, err := verifyPages(file)
			if want := sumOfKeys(tx); s.keys != want || found.keys != want {
				t.Fatalf("%s: the store has the sum %x and verify %x, want %x", call, s.keys, found.keys, want)
			}
			return err
		}))
	}
	w := &storetest.Workload{Rand: rand.New(rand.NewPCG(1, 2)), Store: s, Term: 1}
	for range 100 {
		check(w.Step())
	}
	check("a gap", s.StoreLogs(entries(1000, 1005, 1)))
	check("unordered and repeated indexes", s.StoreLogs([]*raft.Log{{Index: 1007}, {Index: 900}, {Index: 1007}, {Index: 900}, {Index: 1002}}))
	check("the middle", s.DeleteRange(800, 1001))
	_ = s.update(func(tx *bbolt.Tx) error {
		_, err := s.put(tx.Bucket(bucketLogs), entries(2000, 2001, 1))
		must(t, err)
		return os.ErrInvalid
	})
	check("a failed transaction", nil)
	check("the whole log", s.DeleteRange(0, 1007))
	check("a new log", s.StoreLogs(entries(5, 6, 1)))
}

// Damage to the keys that leaves the pages well-formed is found when the file is opened.
func TestSealCoversEveryKey(t *testing.T) {
	const base = 0x0101010101010000 // makes the keys easy to find in the file
	s := open(t, Options{Path: filepath.Join(t.TempDir(), "raft.db"), NoSync: true})
	must(t, s.StoreLogs(append(entries(base+10, base+200, 1), entries(base+300, base+400, 1)...)))
	path := closeStore(t, s)
	whole := fileBytes(t, path)
	// keyAt finds the key of an entry in a leaf, where the encoded entry follows it.
	keyAt := func(index uint64) int { return bytes.Index(whole, append(uint64Bytes(base+index), 0x86)) }
	for name, damage := range map[string]func(b []byte){
		"the last key":         func(b []byte) { b[keyAt(400)+7]++ },
		"a key beside the gap": func(b []byte) { b[keyAt(200)+7]++ },
		"a leaf without its last entry": func(b []byte) {
			count := b[keyAt(100)/pageSize*pageSize+10:]
			order.PutUint16(count, order.Uint16(count)-1)
		},
	} {
		b := bytes.Clone(whole)
		damage(b)
		must(t, os.WriteFile(path, b, fileMode))
		if s, err := NewBoltStore(path); err == nil {
			t.Errorf("%s: the store opened the file", name)
			must(t, s.Close())
		} else if !strings.Contains(err.Error(), "has changed since the file was closed") {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// An earlier release leaves the newer seal stale and writes its own. The store accepts such a file,
// and its Close leaves no seal that the earlier release would check.
func TestSealsInTurn(t *testing.T) {
	s := open(t, Options{Path: filepath.Join(t.TempDir(), "raft.db"), NoSync: true})
	must(t, s.StoreLogs(entries(1, 5, 1)))
	path := closeStore(t, s)
	db, err := bbolt.Open(path, fileMode, &bbolt.Options{NoSync: true})
	must(t, err, db.Update(func(tx *bbolt.Tx) error {
		must(t, tx.Bucket(bucketLogs).Delete(uint64Bytes(5)))
		return tx.Bucket(bucketMeta).Put(keyOldSeal, binary.BigEndian.AppendUint32(uint64Bytes(uint64(tx.ID())), oldSumOf(tx)))
	}), db.Close())
	must(t, open(t, Options{Path: path, NoSync: true}).Close())
	must(t, open(t, Options{Path: path, NoSync: true}).db.View(func(tx *bbolt.Tx) error {
		if tx.Bucket(bucketMeta).Get(keyOldSeal) != nil {
			t.Error("Close has left the old seal")
		}
		return nil
	}))
}

// A key is damaged while the store is open, and compaction deletes it. The file is then intact.
func TestSealAfterDeletionOfDamagedKey(t *testing.T) {
	const base = 0x0101010101010000 // makes the keys easy to find in the file
	for _, tt := range []struct{ index, key, end uint64 }{{20, 21, 200}, {20, 21, 20}, {21, 20, 200}, {21, 20, 20}} {
		s := open(t, Options{Path: filepath.Join(t.TempDir(), "raft.db"), NoSync: true})
		must(t, s.StoreLogs(entries(base+10, base+400, 1)))
		at := bytes.Index(fileBytes(t, s.path), append(uint64Bytes(base+tt.index), 0x86))
		file, err := os.OpenFile(s.path, os.O_WRONLY, 0)
		must(t, err)
		_, err = file.WriteAt(uint64Bytes(base+tt.key), int64(at))
		must(t, err, file.Close())
		must(t, s.DeleteRange(0, base+tt.end), s.DeleteRange(0, base+300), s.DeleteRange(0, base+350))
		s, err = NewBoltStore(closeStore(t, s))
		if err != nil {
			t.Errorf("key %d as %d, first deletion up to %d: %v", tt.index, tt.key, tt.end, err)
			continue
		}
		must(t, s.Close())
	}
}
