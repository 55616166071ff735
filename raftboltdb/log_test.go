package raftboltdb

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/testkit/storetest"
	"go.etcd.io/bbolt"
)

var (
	entries  = storetest.Entries
	contents = storetest.Contents
	must     = storetest.Must
)

func openAny(t testing.TB) storetest.Store { return openNew(t) }

func openUnsynced(t testing.TB) storetest.Store {
	return open(t, Options{Path: filepath.Join(t.TempDir(), "raft.db"), NoSync: true})
}

func TestLog(t *testing.T)             { storetest.CheckLog(t, openAny) }
func TestGetLogAllocates(t *testing.T) { storetest.CheckGetLogAllocates(t, openAny) }

func TestConcurrentUse(t *testing.T) { storetest.CheckConcurrentUse(t, openUnsynced) }

func TestCommitIndex(t *testing.T) {
	storetest.CheckCommitIndex(t, openAny, func(t testing.TB, s storetest.Store) storetest.Store {
		return open(t, Options{Path: closeStore(t, s.(*BoltStore))})
	})
}

func TestDeleteRangeOfManyPages(t *testing.T) {
	s := openNew(t)
	storetest.CheckDeleteRangeOfManyPages(t, s, func() []uint64 { return indexes(t, s) })
	must(t, checkPages(s))
}

func indexes(t testing.TB, s *BoltStore) (all []uint64) {
	t.Helper()
	must(t, s.db.View(func(tx *bbolt.Tx) error {
		return tx.Bucket(bucketLogs).ForEach(func(k, _ []byte) error {
			index, err := indexOf(k)
			all = append(all, index)
			return err
		})
	}))
	return all
}

// StoreLogs encodes every batch into the same buffer. The bytes of an earlier batch must not appear
// in a later batch.
func TestStoreLogsReusesItsBuffer(t *testing.T) {
	s := openNew(t)
	for i := uint64(1); i < 200; i += 10 {
		must(t, s.StoreLogs(entries(i, i+9, i)))
	}
	before := contents(t, s)
	again := open(t, Options{Path: closeStore(t, s)})
	if got := contents(t, again); got != before {
		t.Errorf("reopened: got %s, want %s", got, before)
	}
}

func TestCorruptEntry(t *testing.T) {
	storetest.CheckCorruptEntry(t, openAny, putRaw, "raftboltdb", func(l *raft.Log) []byte { return appendEntry(nil, l, false) })
}

func putRaw(t testing.TB, s storetest.Store, key, val []byte) {
	t.Helper()
	must(t, s.(*BoltStore).db.Update(func(tx *bbolt.Tx) error { return tx.Bucket(bucketLogs).Put(key, val) }))
}

func TestCorruptKey(t *testing.T) { storetest.CheckCorruptKey(t, openAny, putRaw) }

func TestStoreLogsIsAtomic(t *testing.T) {
	s := openNew(t)
	must(t, s.StoreLogs(entries(1, 2, 1)))
	// bbolt refuses to put a value in the place of a bucket.
	must(t, s.db.Update(func(tx *bbolt.Tx) error {
		_, err := tx.Bucket(bucketLogs).CreateBucket(uint64Bytes(5))
		return err
	}))
	if err := s.StoreLogs(entries(3, 6, 1)); err == nil || !strings.Contains(err.Error(), "entry 5") {
		t.Errorf("got %v, want an error that names entry 5", err)
	}
	for i := uint64(3); i <= 6; i++ {
		if err := s.GetLog(i, new(raft.Log)); err != raft.ErrLogNotFound {
			t.Errorf("GetLog of entry %d of the failed batch returned %v, want ErrLogNotFound", i, err)
		}
	}
}

// If StoreLogs fails, the commit index that was staged for that call is dropped, because a later
// call may store different entries.
func TestCommitIndexOfFailedBatch(t *testing.T) {
	s := openNew(t)
	must(t, s.db.Update(func(tx *bbolt.Tx) error {
		_, err := tx.Bucket(bucketLogs).CreateBucket(uint64Bytes(5))
		return err
	}))
	must(t, s.StageCommitIndex(5))
	if err := s.StoreLogs(entries(5, 5, 1)); err == nil {
		t.Fatal("StoreLogs succeeded although a bucket is in the entry's place")
	}
	must(t, s.StoreLogs(entries(6, 6, 1)))
	if got, err := s.GetCommitIndex(); got != 0 || err != nil {
		t.Errorf("the commit index is %d, %v, want 0", got, err)
	}
}

// Until a commit index is stored, the file contains only the buckets that hashicorp/raft-boltdb
// creates.
func TestNoBucketWithoutNeed(t *testing.T) {
	s := openNew(t)
	must(t, s.StoreLogs(entries(1, 3, 1)), s.SetUint64([]byte("k"), 1))
	buckets := func() (names []string) {
		must(t, s.db.View(func(tx *bbolt.Tx) error {
			return tx.ForEach(func(name []byte, _ *bbolt.Bucket) error {
				names = append(names, string(name))
				return nil
			})
		}))
		return names
	}
	if got, want := buckets(), []string{"conf", "logs"}; !slices.Equal(got, want) {
		t.Errorf("buckets %v, want %v", got, want)
	}
	must(t, s.StageCommitIndex(1), s.StoreLogs(entries(4, 4, 1)))
	if got, want := buckets(), []string{"conf", "logs", "meta"}; !slices.Equal(got, want) {
		t.Errorf("buckets %v, want %v", got, want)
	}
}

// A file stays intact if it is opened with different bbolt options each time. That happens when
// this store and raft-boltdb take turns using the file.
func TestReopenWithOtherOptions(t *testing.T) {
	path := filepath.Join(t.TempDir(), "raft.db")
	all := []*bbolt.Options{
		nil,
		bbolt.DefaultOptions, // the options of raft-boltdb
		{NoFreelistSync: true, FreelistType: bbolt.FreelistArrayType},
		nil,
		{FreelistType: bbolt.FreelistMapType},
		{NoFreelistSync: true},
		bbolt.DefaultOptions,
		nil,
	}
	for i, o := range all {
		s := open(t, Options{Path: path, BoltOptions: o})
		first := uint64(i * 100)
		must(t, s.StoreLogs(entries(first+1, first+100, 1)), s.DeleteRange(first+1, first+50))
		must(t, checkPages(s))
		if got, want := len(indexes(t, s)), 50*(i+1); got != want {
			t.Errorf("opening %d: %d entries, want %d", i, got, want)
		}
		must(t, s.Close())
	}
}

// Every acknowledged write is in the file, so it survives if the process is killed. The test copies
// the file after each write. The copy must open and have the same content as the store.
func TestAcknowledgedIsInTheFile(t *testing.T) {
	rng := rand.New(rand.NewPCG(3, 4))
	s := openNew(t)
	var last, first, commit, term uint64 = 0, 1, 0, 0
	for step := range need.Size(15, 60) {
		switch n := rng.Uint64N(40); {
		case n < 25: // append
			commit = last
			must(t, s.StageCommitIndex(commit), s.StoreLogs(entries(last+1, last+n+1, uint64(step+1))))
			last += n + 1
		case n < 30 && last > first+5: // compact
			must(t, s.DeleteRange(first, first+4))
			first += 5
		case n < 35 && last > first+5: // truncate the uncommitted entries
			from := max(commit+1, first)
			must(t, s.DeleteRange(from, last))
			last = from - 1
		default:
			term++
			must(t, s.SetAll([]raft.StableValue{{Key: []byte("term"), Number: term}, {Key: []byte("vote"), Bytes: uint64Bytes(term)}}))
		}
		crashed := open(t, Options{Path: copyFile(t, s.db.Path())})
		if got, want := contents(t, crashed), contents(t, s); got != want {
			t.Fatalf("step %d: got %s, want %s", step, got, want)
		}
		if lastGot, _ := crashed.LastIndex(); lastGot != last && last >= first {
			t.Fatalf("step %d: last index %d, want %d", step, lastGot, last)
		}
		if got, err := crashed.GetCommitIndex(); got != min(commit, last) && last >= first || err != nil {
			t.Fatalf("step %d: commit index %d, %v, want %d", step, got, err, commit)
		}
		if term > 0 {
			got, err1 := crashed.GetUint64([]byte("term"))
			vote, err2 := crashed.Get([]byte("vote"))
			if must(t, err1, err2); got != term || !bytes.Equal(vote, uint64Bytes(term)) {
				t.Fatalf("step %d: term %d, vote %x, want %d", step, got, vote, term)
			}
		}
		must(t, crashed.Close())
	}
}

// The store releases its encoding buffer after a large batch.
func TestLargeBufferIsNotKept(t *testing.T) {
	s := openNew(t)
	must(t, s.StoreLog(&raft.Log{Index: 1, Term: 1, Data: make([]byte, 2*maxBatch)}))
	if cap(s.batch) > maxBatch {
		t.Errorf("the store keeps a buffer of %d MiB", cap(s.batch)>>20)
	}
}

// Close writes the list of free pages into the file. This store does not need the list. However,
// raft-boltdb v1 uses boltdb/bolt, which cannot open a file without the list.
func TestClosedFileHasItsFreelist(t *testing.T) {
	path := filepath.Join(t.TempDir(), "raft.db")
	s := open(t, Options{Path: path})
	must(t, s.StoreLogs(entries(1, 100, 1)), s.Close())
	f, err := os.Open(path)
	must(t, err)
	defer f.Close()
	if m, err := newestMeta(f, int64(os.Getpagesize())); err != nil || m.freelist == noFreelist {
		t.Errorf("the closed file has no free list: its page is %x, error %v", m.freelist, err)
	}
}

// The deletion of the whole log is one transaction, which does not load the log's pages into
// memory.
func TestEmptyingLoadsNoPages(t *testing.T) {
	s := openNew(t)
	must(t, s.StoreLogs(entries(1, 5000, 1)))
	progress := func() (transactions int, nodes int64) {
		must(t, s.db.View(func(tx *bbolt.Tx) error {
			transactions = tx.ID()
			return nil
		}))
		stats := s.Stats()
		return transactions, stats.TxStats.GetNodeCount()
	}
	transactions, nodes := progress()
	must(t, s.DeleteRange(1, 5000))
	if tr, n := progress(); tr != transactions+1 || n > nodes+2 {
		t.Errorf("the deletion took %d transactions and loaded %d pages", tr-transactions, n-nodes)
	}
	if got := contents(t, s); got != "0..0: " {
		t.Errorf("the log is %s, want an empty log", got)
	}
}

// Four values that are too large make a leaf that bbolt writes, but can't read.
func TestTooLarge(t *testing.T) {
	s := openNew(t)
	large := make([]byte, maxValue+1) // never touched, so it takes no memory
	for name, err := range map[string]error{
		"StoreLogs": s.StoreLogs([]*raft.Log{{Index: 1}, {Index: 2, Data: large[1:], Extensions: large[:1]}}),
		"Set":       s.Set([]byte("key"), large),
		"SetAll":    s.SetAll([]raft.StableValue{{Key: []byte("key"), Bytes: large}}),
	} {
		if !errors.Is(err, raft.ErrEntryTooLarge) {
			t.Errorf("%s returns %v", name, err)
		}
	}
	if last, err := s.LastIndex(); last != 0 || err != nil {
		t.Errorf("the log ends at %d, %v", last, err)
	}
	must(t, s.StoreLogs(entries(1, 2, 1)))

	// The source of a migration is a transaction that is never committed.
	from, err := s.db.Begin(true)
	must(t, err)
	defer from.Rollback()
	must(t, from.Bucket(bucketLogs).Put(uint64Bytes(3), large))
	if err := openNew(t).copyFrom(from); !errors.Is(err, raft.ErrEntryTooLarge) {
		t.Errorf("a migration returns %v", err)
	}
}
