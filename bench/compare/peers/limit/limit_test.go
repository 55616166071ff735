package main

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft/bench/compare/load"
	"golang.org/x/sys/unix"
)

// TestMain runs a follower instead of the tests if a test has started this process as its child.
func TestMain(m *testing.M) {
	if load.IsChild() {
		main()
		return
	}
	os.Exit(m.Run())
}

// Writes succeed in one process and in three. The odd number of clients checks that a run ends even
// if its last batch never fills.
func TestMeasure(t *testing.T) {
	for _, f := range []load.Flags{
		{Processes: 1, Clients: 1, Size: 256},
		{Processes: 3, Clients: 64, Size: 256},
		{Processes: 3, Clients: 1001, Size: 256},
		{Processes: 1, Clients: 64, Size: 64 << 10},
	} {
		t.Run(fmt.Sprintf("processes=%d/clients=%d/size=%d", f.Processes, f.Clients, f.Size), func(t *testing.T) {
			f.Nodes, f.Time, f.Dir = 3, 20*time.Millisecond, t.TempDir()
			m, err := measure(f)
			if err != nil || m["rate"] <= 0 {
				t.Errorf("got the metrics %v and the error %v, want a positive rate", m, err)
			}
		})
	}
}

func TestUnsupported(t *testing.T) {
	for _, f := range []load.Flags{{Nodes: 5, Processes: 1}, {Nodes: 3, Processes: 2}, {Nodes: 3, Processes: 1, Groups: 2}} {
		if _, err := measure(f); !errors.Is(err, load.ErrUnsupported) {
			t.Errorf("the flags %+v gave the error %v, want ErrUnsupported", f, err)
		}
	}
}

// startCluster starts a cluster that is configured for one client. The cluster is stopped when the
// test ends.
func startCluster(t *testing.T, processes int) *cluster {
	t.Helper()
	c := new(cluster)
	// The error is ignored, because stop fails if the test has broken a disk.
	t.Cleanup(func() { _ = c.stop() })
	if err := c.start(load.Flags{Clients: 1, Size: 16, Dir: t.TempDir(), Processes: processes}); err != nil {
		t.Fatal(err)
	}
	return c
}

// When a write is acknowledged, a majority of the nodes have it in their files and have counted a
// flush for it.
func TestAcknowledgedWritesAreOnAMajority(t *testing.T) {
	c := startCluster(t, 3)
	flags, err := unix.FcntlInt(c.leader.disk.file.Fd(), unix.F_GETFL, 0)
	if err != nil || flags&syscall.O_DSYNC == 0 {
		t.Errorf("the leader's file has the flags %#x and the error %v, want O_DSYNC", flags, err)
	}
	command := []byte("a unique command")
	if err := c.Propose(command); err != nil {
		t.Fatal(err)
	}
	stored, flushes := 0, uint64(0)
	for i, n := range c.nodes {
		data, err := os.ReadFile(filepath.Join(c.leader.Dir, fmt.Sprintf("%d.log", i)))
		r, reportErr := n.Report()
		if err := errors.Join(err, reportErr); err != nil {
			t.Fatal(err)
		}
		stored, flushes = stored+bytes.Count(data, command), flushes+r.Usage.Flushes
	}
	if stored < 2 || flushes < 2 || flushes > 3 {
		t.Errorf("the command is in %d files after %d flushes, want 2 or 3 of each", stored, flushes)
	}
}

// A write is neither acknowledged nor applied if the leader's flush fails, or if both followers'
// flushes fail.
func TestNoAcknowledgementWithoutFlushes(t *testing.T) {
	for name, indexes := range map[string][]int{"leader": {0}, "followers": {1, 2}} {
		t.Run(name, func(t *testing.T) {
			c := startCluster(t, 1)
			for _, remote := range c.nodes {
				for _, index := range indexes {
					if n := remote.(*node); n.Index == index {
						n.disk.file.Close() // All later flushes of the node fail.
					}
				}
			}
			if err := c.Propose(make([]byte, 16)); err == nil || c.leader.machine.Count() > 0 {
				t.Errorf("the write returned %v and the leader applied %d commands, want an error and none", err, c.leader.machine.Count())
			}
		})
	}
}

// An incomplete frame is left for later, and a damaged frame is an error.
func TestVerifyFrames(t *testing.T) {
	frame := appendCommand(make([]byte, frameHeader), []byte("command"))
	fillHeader(frame)
	data := bytes.Repeat(frame, 3)
	if frames, length, err := verifyFrames(data[:len(data)-1]); frames != 2 || length != 2*len(frame) || err != nil {
		t.Errorf("got %d frames in %d bytes and the error %v, want 2 frames in %d bytes", frames, length, err, 2*len(frame))
	}
	data[len(data)-1]++
	if _, _, err := verifyFrames(data); err == nil {
		t.Error("a damaged frame was accepted")
	}
}
