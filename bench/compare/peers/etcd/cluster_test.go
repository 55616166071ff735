package main

import (
	"errors"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/hashicorp/raft/bench/compare/load"
	"go.etcd.io/raft/v3/raftpb"
)

func TestWrite(t *testing.T) {
	for _, tt := range []struct{ nodes, processes int }{{1, 1}, {3, 1}, {3, 3}} {
		t.Run(fmt.Sprintf("nodes=%d/processes=%d", tt.nodes, tt.processes), func(t *testing.T) {
			m, err := write(load.Flags{
				Store: "wal", Nodes: tt.nodes, Processes: tt.processes,
				Clients: 16, Size: 100, Time: 200 * time.Millisecond, Dir: t.TempDir(),
			})
			if err != nil {
				t.Fatal(err)
			}
			// Each client has one write in flight, so one flush covers at most one write per
			// client.
			if m["rate"] <= 0 || m["perflush"] <= 0 || m["flushes"] < float64(tt.nodes)/16 {
				t.Errorf("the metrics are %v, want a positive rate and at least one flush on each node for 16 writes", m)
			}
		})
	}
}

func TestUnsupported(t *testing.T) {
	for name, f := range map[string]load.Flags{
		"store":     {Store: "bolt", Nodes: 3, Processes: 1},
		"state":     {Store: "wal", Nodes: 3, Processes: 1, State: 1},
		"TLS":       {Store: "wal", Nodes: 3, Processes: 1, Transport: "tls"},
		"processes": {Store: "wal", Nodes: 3, Processes: 2},
	} {
		if _, err := write(f); !errors.Is(err, load.ErrUnsupported) {
			t.Errorf("%s: got the error %v, want ErrUnsupported", name, err)
		}
	}
}

// The WAL of each node holds exactly the commands that the node has applied, while memory holds
// only the last entries.
func TestLog(t *testing.T) {
	const entries = 2*trailing + 1000
	for _, members := range []int{1, 3} {
		t.Run(fmt.Sprintf("members=%d", members), func(t *testing.T) {
			dir := t.TempDir()
			c, err := newCluster(load.Flags{Dir: dir, Nodes: members})
			if err != nil {
				t.Fatal(err)
			}
			for err == nil && c.nodes[0].machine.Count() < entries {
				_, err = load.Write(c, load.Options{Clients: 1024, Size: 100, Time: 100 * time.Millisecond})
			}
			if err := errors.Join(err, c.stop()); err != nil {
				t.Fatal(err)
			}
			for _, n := range c.nodes {
				if got, want := replay(t, dir, n.id), n.machine.State(); got != want {
					t.Errorf("node %d: its WAL gives the state %v and its machine has %v, want equal states", n.id, got, want)
				}
			}
			// The check uses the last node, because a leader may keep more entries for a lagging
			// follower.
			n := c.nodes[members-1]
			if first, err := n.disk.memory.FirstIndex(); err != nil || first <= trailing {
				t.Errorf("node %d: the log in memory still begins at index %d (error: %v)", n.id, first, err)
			}
		})
	}
}

// replay applies all commands in a node's WAL to a new machine, and returns that machine's state.
func replay(t *testing.T, dir string, id uint64) load.State {
	t.Helper()
	state, entries := readWAL(t, filepath.Join(dir, fmt.Sprintf("node-%d", id)))
	if state.GetCommit() == 0 || state.GetCommit() > last(entries) {
		t.Errorf("node %d: the commit index is %d, want one from 1 to the last index, %d", id, state.GetCommit(), last(entries))
	}
	m := load.NewMachine()
	for _, e := range entries {
		if len(e.Data) > 0 {
			m.Apply(e.Data[idSize:])
		}
	}
	return m.State()
}

// After the leader is deposed, both waiting and later proposals fail with errDeposed.
func TestDeposed(t *testing.T) {
	c, err := newCluster(load.Flags{Dir: t.TempDir(), Nodes: 3})
	if err != nil {
		t.Fatal(err)
	}
	defer c.stop()
	if err := c.Propose([]byte("one")); err != nil {
		t.Fatal(err)
	}
	c.nodes[0].inbox.put(&raftpb.Message{Type: raftpb.MsgHeartbeat.Enum(), From: new(uint64(2)), To: new(uint64(1)), Term: new(uint64(100))})
	for err == nil {
		err = c.Propose([]byte("two"))
	}
	for _, err := range []error{err, c.Propose([]byte("three"))} {
		if !errors.Is(err, errDeposed) {
			t.Errorf("a proposal returned %v, want errDeposed", err)
		}
	}
}
