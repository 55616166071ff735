package hashi

import (
	"errors"
	"testing"
	"time"

	"github.com/hashicorp/raft/bench/compare/load"
)

// A workload returns ErrUnsupported for flags with which it cannot run.
func TestUnsupported(t *testing.T) {
	lib := Library{Stores: map[string]OpenStore{"own": common["mem"]}}
	cluster := load.Flags{Workload: "write", Store: "own", Nodes: 3, Processes: 1, Size: 8, Clients: 1, Time: time.Second}
	for name, change := range map[string]func(*load.Flags){
		"two processes":         func(f *load.Flags) { f.Processes = 2 },
		"no such store":         func(f *load.Flags) { f.Store = "other" },
		"no such method":        func(f *load.Flags) { f.Workload, f.Method = "read", "guess" },
		"a kill in one process": func(f *load.Flags) { f.Workload = "kill" },
		"groups without a host": func(f *load.Flags) { f.Groups = 2 },
		"idle without groups":   func(f *load.Flags) { f.Workload = "idle" },
	} {
		f := cluster
		f.Dir = t.TempDir()
		change(&f)
		if _, err := lib.measure(f); !errors.Is(err, load.ErrUnsupported) {
			t.Errorf("%s: got the error %v, want ErrUnsupported", name, err)
		}
	}
}
