//go:build cgo

package raftmdb

import (
	"bytes"
	"errors"
	"math"
	"reflect"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/msgpack"
	"github.com/hashicorp/raft/internal/testkit/storetest"
)

var (
	entries  = storetest.Entries
	contents = storetest.Contents
	must     = storetest.Must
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

// stored returns an entry in the encoding that the database holds.
func stored(l *raft.Log) []byte { return (*msgpack.LogEntry[raft.LogType])(l).AppendStored(nil, false) }

func putRaw(t testing.TB, store storetest.Store, key, val []byte) {
	t.Helper()
	s := store.(*MDBStore)
	must(t, s.write(func(tx txn) error { return tx.put(s.logs, key, val) }))
}

func TestCorruptEntry(t *testing.T) {
	storetest.CheckCorruptEntry(t, openAny, putRaw, "raftmdb", stored)
}
func TestCorruptKey(t *testing.T) { storetest.CheckCorruptKey(t, openAny, putRaw) }

func TestDeleteRangeOfManyPages(t *testing.T) {
	s := openNew(t)
	storetest.CheckDeleteRangeOfManyPages(t, s, func() []uint64 { return indexes(t, s) })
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

// ReadLogs visits a long range in order, stops at a gap, and lets its callback call the store.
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
			t.Errorf("%+v: ReadLogs visited %d entries and returned %v", tt, count, err)
		}
	}
}

// A write transaction that fails stores none of its entries.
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

// An empty command and a nil one come back as they were stored, because an FSM can tell them apart.
func TestEmptyCommandIsNotNil(t *testing.T) {
	commands := [][]byte{{}, nil, {1}, {}, {1}, nil}
	s := openNew(t)
	for i, command := range commands {
		must(t, s.StoreLog(&raft.Log{Index: uint64(i + 1), Term: 1, Data: command}))
	}
	s = reopen(t, s)
	var single, ranged [][]byte
	var l raft.Log
	for i := range commands {
		must(t, s.GetLog(uint64(i+1), &l))
		single = append(single, l.Data)
	}
	must(t, s.ReadLogs(1, uint64(len(commands)), func(l *raft.Log) bool {
		ranged = append(ranged, bytes.Clone(l.Data))
		return true
	}))
	if !reflect.DeepEqual(single, commands) || !reflect.DeepEqual(ranged, commands) {
		t.Errorf("GetLog returns %#v, and ReadLogs %#v, want %#v", single, ranged, commands)
	}
}
