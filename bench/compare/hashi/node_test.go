package hashi

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/bench/compare/load"
)

// TestMain runs a node instead of the tests if a test has started this process as its child.
func TestMain(m *testing.M) {
	if load.IsChild() {
		serveRemote(corrupting)
		return
	}
	os.Exit(m.Run())
}

// A workload returns ErrUnsupported for flags with which it cannot run.
func TestUnsupported(t *testing.T) {
	lib := Library{Stores: map[string]OpenStore{"own": common["mem"]}}
	cluster := load.Flags{Store: "own", Nodes: 3, Processes: 1, Size: 8, Clients: 1, Time: time.Second}
	for _, tt := range []struct {
		name     string
		workload func(Library, load.Flags) (load.Metrics, error)
		change   func(*load.Flags)
	}{
		{"two processes", write, func(f *load.Flags) { f.Processes = 2 }},
		{"no such store", write, func(f *load.Flags) { f.Store = "other" }},
		{"no such method", read, func(f *load.Flags) { f.Method = "guess" }},
		{"a restart without files", restart, func(f *load.Flags) { f.Store = "mem" }},
		{"no majority while one node is down", catchup, func(f *load.Flags) { f.Nodes = 2 }},
		{"no majority while one node is down", snapshot, func(f *load.Flags) { f.Nodes = 2 }},
		{"several processes", catchup, func(f *load.Flags) { f.Processes = 3 }},
	} {
		f := cluster
		f.Dir = t.TempDir()
		tt.change(&f)
		if _, err := tt.workload(lib, f); !errors.Is(err, load.ErrUnsupported) {
			t.Errorf("%s: got the error %v, want ErrUnsupported", tt.name, err)
		}
	}
}

// A corruptingStore drops the last byte of each command that is read from it. Only the third node
// gets such a store.
type corruptingStore struct{ memStore }

var corrupting = Library{Stores: map[string]OpenStore{"corrupting": openCorrupting}}

func openCorrupting(dir string, _ *Flushes) (Store, error) {
	s := memStore{raft.NewInmemStore()}
	if filepath.Base(dir) == "n3" {
		return corruptingStore{s}, nil
	}
	return s, nil
}

func (s corruptingStore) GetLog(index uint64, e *raft.Log) error {
	err := s.memStore.GetLog(index, e)
	if e.Type == raft.LogCommand && len(e.Data) > 0 {
		e.Data = e.Data[:len(e.Data)-1]
	}
	return err
}

// A measurement fails if one node has applied commands that differ from those of the other nodes.
func TestDisagreement(t *testing.T) {
	for _, processes := range []int{1, 3} {
		_, err := write(corrupting, load.Flags{
			Store: "corrupting", Nodes: 3, Processes: processes, Clients: 2,
			Size: 16, Entries: 20, Time: 50 * time.Millisecond, Dir: t.TempDir(),
		})
		if err == nil || !strings.Contains(err.Error(), "not the same") {
			t.Errorf("with %d processes the error is %v, want one that says that the nodes differ", processes, err)
		}
	}
}
