//go:build cgo

package raftmdb

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"testing"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/raft"
)

// This file imitates hashicorp/raft-mdb: it makes the same calls of the C library, and writes
// entries in the same old format.

// oldLog is a log entry with the fields that raft-mdb stores.
type oldLog struct {
	Index, Term uint64
	Type        uint8
	Data        []byte
}

// oldStore is the content of a directory of raft-mdb.
type oldStore struct {
	logs []oldLog
	conf map[string]string
}

func (o oldStore) write(t *testing.T, base string) {
	t.Helper()
	must(t, os.MkdirAll(filepath.Join(base, "mdb"), 0o755))
	e, err := openEnv(filepath.Join(base, "mdb"), 128<<20, true)
	must(t, err)
	defer e.close()
	must(t, e.write(func(tx txn) error {
		logs, err1 := tx.open("logs", true)
		conf, err2 := tx.open("conf", true)
		errs := []error{err1, err2}
		for _, l := range o.logs {
			var val bytes.Buffer
			errs = append(errs, codec.NewEncoder(&val, &codec.MsgpackHandle{}).Encode(l))
			errs = append(errs, tx.put(logs, binary.BigEndian.AppendUint64(nil, l.Index), val.Bytes()))
		}
		for key, val := range o.conf {
			errs = append(errs, tx.put(conf, []byte(key), []byte(val)))
		}
		return errors.Join(errs...)
	}))
}

func readOld(t *testing.T, base string) (o oldStore) {
	t.Helper()
	o.conf = map[string]string{}
	e, err := openEnv(filepath.Join(base, "mdb"), 128<<20, true)
	must(t, err)
	defer e.close()
	must(t, e.write(func(tx txn) error { // raft-mdb opens its databases in a write transaction
		logs, err1 := tx.open("logs", false)
		conf, err2 := tx.open("conf", false)
		must(t, err1, err2)
		return errors.Join(
			tx.each(logs, func(key, val []byte) {
				var l oldLog
				must(t, codec.NewDecoder(bytes.NewBuffer(val), &codec.MsgpackHandle{}).Decode(&l))
				if binary.BigEndian.Uint64(key) != l.Index {
					t.Errorf("entry %d has the key %x", l.Index, key)
				}
				o.logs = append(o.logs, l)
			}),
			tx.each(conf, func(key, val []byte) { o.conf[string(key)] = string(val) }))
	}))
	return o
}

// This store and raft-mdb can take turns on one directory, and each reads the writes of the other.
func TestInTurnWithRaftMDB(t *testing.T) {
	base := t.TempDir()
	want := oldStore{conf: map[string]string{"CurrentTerm": "\x00\x00\x00\x00\x00\x00\x00\x03", "LastVoteCand": "10.0.0.1:8300"}}
	add := func(last uint64) {
		for i := uint64(len(want.logs)) + 1; i <= last; i++ {
			want.logs = append(want.logs, oldLog{Index: i, Term: i / 10, Type: uint8(i % 3), Data: bytes.Repeat([]byte{byte(i)}, int(i%7*700))})
		}
	}
	add(50)
	for turn := range uint64(3) {
		want.write(t, base)
		s, err := NewMDBStore(base)
		must(t, err)
		for _, l := range want.logs {
			var got raft.Log
			must(t, s.GetLog(l.Index, &got))
			if wantLog := (raft.Log{Index: l.Index, Term: l.Term, Type: raft.LogType(l.Type), Data: got.Data}); !reflect.DeepEqual(got, wantLog) || !bytes.Equal(got.Data, l.Data) {
				t.Fatalf("turn %d: entry %+v, want %+v", turn, got, l)
			}
		}
		if term, err := s.GetUint64([]byte("CurrentTerm")); term != 3+turn || err != nil {
			t.Errorf("turn %d: term %d, %v", turn, term, err)
		}
		last := uint64(len(want.logs))
		add(last + 20)
		var logs []*raft.Log
		for _, l := range want.logs[last:] {
			logs = append(logs, &raft.Log{Index: l.Index, Term: l.Term, Type: raft.LogType(l.Type), Data: l.Data})
		}
		must(t, s.StageCommitIndex(last+1), s.StoreLogs(logs), s.SetUint64([]byte("CurrentTerm"), 4+turn), s.Close())
		want.conf["CurrentTerm"] = string(uint64Bytes(4 + turn))
		if got := readOld(t, base); fmt.Sprint(got) != fmt.Sprint(want) {
			t.Fatalf("turn %d: raft-mdb reads\n%.300v, want\n%.300v", turn, got, want)
		}
		add(last + 25) // raft-mdb writes these entries in the next turn
	}
}
