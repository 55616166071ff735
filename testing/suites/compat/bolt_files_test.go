package compat

import (
	"fmt"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	ours "github.com/hashicorp/raft/raftboltdb"
)

// This library's Bolt store and hashicorp's can open the same file in turn. Each reads what
// the other has written, despite the extra data that only this library stores.
func TestBoltFilesInTurn(t *testing.T) {
	path := filepath.Join(t.TempDir(), "raft.db")
	opens := []func() (store, error){
		func() (store, error) { return ours.NewBoltStore(path) },
		func() (store, error) { return raftboltdb.NewBoltStore(path) },
	}
	for turn := range uint64(6) {
		s, err := opens[turn%2]()
		if err != nil {
			t.Fatalf("turn %d: %v", turn, err)
		}
		for i := range turn {
			var l raft.Log
			if err := s.GetLog(i+1, &l); err != nil || l.Index != i+1 || l.Term != i || string(l.Data) != fmt.Sprint("entry ", i) {
				t.Errorf("turn %d: entry %d is %+v, %v", turn, i+1, l, err)
			}
		}
		if term, err := s.GetUint64([]byte("CurrentTerm")); turn > 0 && (term != turn-1 || err != nil) {
			t.Errorf("turn %d: term %d, %v", turn, term, err)
		}
		err = s.StoreLog(&raft.Log{Index: turn + 1, Term: turn, Data: fmt.Append(nil, "entry ", turn)})
		if err == nil {
			err = s.SetUint64([]byte("CurrentTerm"), turn)
		}
		if err == nil {
			err = s.Close()
		}
		if err != nil {
			t.Fatalf("turn %d: %v", turn, err)
		}
	}
}
