//go:build cgo

package raftmdb

import (
	"bytes"
	"errors"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/logentry"
	"github.com/hashicorp/raft/internal/testkit/storetest"
)

var (
	entries  = storetest.Entries
	contents = storetest.Contents
)

func openAny(t testing.TB) storetest.Store { return openNew(t) }

func TestLog(t *testing.T)             { storetest.CheckLog(t, openAny) }
func TestGetLogAllocates(t *testing.T) { storetest.CheckGetLogAllocates(t, openAny) }
func TestConcurrentUse(t *testing.T)   { storetest.CheckConcurrentUse(t, openAny) }

func TestCommitIndex(t *testing.T) {
	storetest.CheckCommitIndex(t, openAny, func(t testing.TB, s storetest.Store) storetest.Store {
		return reopen(t, s.(*MDBStore))
	})
}

// stored is what the database has of an entry.
func stored(l *raft.Log) []byte { return (*logentry.Entry[raft.LogType])(l).AppendStored(nil, false) }

func TestCorruptEntry(t *testing.T) {
	good := stored(&raft.Log{Index: 5, Term: 1, Data: []byte("x")})
	for _, tt := range []struct {
		name string
		val  []byte
		want string
	}{
		{"empty", []byte{}, "raftmdb: entry 5 is corrupt: "},
		{"cut off", good[:len(good)-1], "raftmdb: entry 5 is corrupt: "},
		{"no map", []byte("garbage"), "raftmdb: entry 5 is corrupt: "},
		{"another's", stored(&raft.Log{Index: 6}), "raftmdb: entry 5 is corrupt: the stored entry has index 6"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := openNew(t)
			must(t, s.write(func(tx txn) error { return tx.put(s.logs, uint64Bytes(5), tt.val) }))
			l := raft.Log{Index: 77}
			if err := s.GetLog(5, &l); err == nil || !strings.HasPrefix(err.Error(), tt.want) {
				t.Errorf("got %v, want %s", err, tt.want)
			}
			if l.Index != 77 {
				t.Errorf("the caller's entry became %+v", l)
			}
		})
	}
}

// A long log is deleted whole pages at a time, across leaves and branches, which is where a cursor that
// deletes under itself goes wrong.
func TestDeleteRangeOfManyPages(t *testing.T) {
	s := openNew(t)
	must(t, s.StoreLogs(entries(1, 5000, 1)), s.DeleteRange(2, 2), s.DeleteRange(1, 2999), s.DeleteRange(4001, 4990))
	var want []uint64
	for i := uint64(3000); i <= 5000; i++ {
		if i <= 4000 || i > 4990 {
			want = append(want, i)
		}
	}
	if got := indexes(t, s); !slices.Equal(got, want) {
		t.Errorf("%d entries are left, want %d", len(got), len(want))
	}
	must(t, s.DeleteRange(0, math.MaxUint64))
	if got := indexes(t, s); len(got) != 0 {
		t.Errorf("%d entries are left, want none", len(got))
	}
	must(t, verify(s.dir.data()))
}

func indexes(t testing.TB, s *MDBStore) (all []uint64) {
	t.Helper()
	must(t, s.read(func(tx txn) error {
		return tx.each(s.logs, func(key, _ []byte) {
			index, err := indexOf(key)
			must(t, err)
			all = append(all, index)
		})
	}))
	return all
}

func TestCorruptKey(t *testing.T) {
	s := openNew(t)
	must(t, s.write(func(tx txn) error { return tx.put(s.logs, []byte("key"), nil) }))
	_, errFirst := s.FirstIndex()
	for _, err := range []error{errFirst, s.DeleteRange(0, math.MaxUint64)} {
		if err == nil {
			t.Error("a key that is no index is no error")
		}
	}
}

// Ranges are read in pieces, between which the log may change, and the store may be used meanwhile.
func TestReadLogs(t *testing.T) {
	s := openNew(t)
	var logs []*raft.Log
	for i := range uint64(100) {
		logs = append(logs, &raft.Log{Index: i + 5, Term: 1, Data: bytes.Repeat([]byte{byte(i)}, 10_000)})
	}
	must(t, s.StoreLogs(logs), s.DeleteRange(90, 95))
	for _, tt := range []struct {
		first, last, stop uint64
		want              int
		err               error
	}{
		{5, 89, 0, 85, nil},
		{5, 89, 20, 16, nil},
		{5, 90, 0, 85, raft.ErrLogNotFound},
		{96, math.MaxUint64, 0, 9, raft.ErrLogNotFound},
		{90, 96, 0, 0, raft.ErrLogNotFound},
		{4, 5, 0, 0, raft.ErrLogNotFound},
		{6, 5, 0, 0, nil},
	} {
		next, count := tt.first, 0
		err := s.ReadLogs(tt.first, tt.last, func(l *raft.Log) bool {
			var one raft.Log
			if err := s.GetLog(next, &one); err != nil || l.Index != next || !bytes.Equal(one.Data, l.Data) {
				t.Fatalf("%+v: entry %d is %d, %v", tt, next, l.Index, err)
			}
			next++
			count++
			return l.Index != tt.stop
		})
		if count != tt.want || err != tt.err {
			t.Errorf("%+v: %d entries, %v", tt, count, err)
		}
	}
}

// None of a batch is stored if one entry can't be, nor the commit index that came with it.
func TestStoreLogsIsAtomic(t *testing.T) {
	s := openNew(t)
	must(t, s.StoreLogs(entries(1, 2, 1)), s.StageCommitIndex(2))
	refuse := errors.New("refused")
	err := s.write(func(tx txn) error {
		return errors.Join(tx.put(s.logs, uint64Bytes(3), nil), refuse)
	})
	if last, lastErr := s.LastIndex(); !errors.Is(err, refuse) || last != 2 || lastErr != nil {
		t.Errorf("the last index is %d, %v, after %v", last, lastErr, err)
	}
}
