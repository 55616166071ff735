package nodes

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
)

// This file tests a user's Restore.

// restoreTo calls Restore with a snapshot that contains the given commands.
func (n *node) restoreTo(commands ...string) error {
	state := encodeJournal(commands...)
	return n.Restore(&raft.SnapshotMeta{Version: 1, Index: 3, Size: int64(len(state))}, bytes.NewReader(state), 0)
}

func TestNodeRestore(t *testing.T) {
	for _, index := range []uint64{0, 3, 1000} {
		bubble(t, options{config: trailing(100), latency: time.Millisecond, sync: time.Millisecond}, func(t *testing.T, c *cluster) {
			lead, followers := c.split()
			lead.apply("a", "b")
			before := lead.LastIndex()
			state := encodeJournal("x", "y")
			meta := &raft.SnapshotMeta{Index: index, Term: 99, Size: int64(len(state))}
			if err := lead.Restore(meta, bytes.NewReader(state), 0); err != nil {
				t.Fatal(err)
			}
			// When Restore returns, a majority has the restored state, at an index above all
			// earlier ones.
			if last := lead.LastIndex(); last <= max(before, index) || lead.CommitIndex() != last {
				t.Errorf("the no-op is at %d, after entry %d and a backup at %d; committed is %d", last, before, index, lead.CommitIndex())
			}
			if got := lead.fsm.list(); !slices.Equal(got, []string{"x", "y"}) {
				t.Errorf("the leader has %q", got)
			}
			lead.stop()
			next := c.leaderOf(followers...)
			next.apply("z")
			lead.start()
			c.expect("x", "y", "z")
			for _, n := range c.nodes {
				n.restart()
			}
			c.leader()
			c.expect("x", "y", "z")
		})
	}
}

// upload is a reader that delivers a backup piece by piece, through a pipe.
type upload struct {
	*io.PipeReader
	line *io.PipeWriter
	meta raft.SnapshotMeta
}

func newUpload(size int) *upload {
	r, w := io.Pipe()
	return &upload{r, w, raft.SnapshotMeta{Version: 1, Size: int64(size)}}
}

// begin calls Restore in the background, and returns a channel for its result.
func (u *upload) begin(on *node) (restored chan error) {
	restored = make(chan error, 1)
	go func() { restored <- on.Restore(&u.meta, u, 0) }()
	return restored
}

// The cluster keeps committing writes and membership changes while a backup is uploaded, here
// for an hour. Entries that are uncommitted when the upload ends fail with
// ErrAbortedByRestore. Later writes wait, and are applied to the restored state.
func TestNodeRestoreAmongWrites(t *testing.T) {
	need.Slow(t)
	const sync = 10 * time.Millisecond
	bubble(t, options{config: trailing(2), sync: sync}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		state := encodeJournal("x")
		u := newUpload(len(state))
		restored := u.begin(lead)
		for i := range state[:len(state)-1] {
			u.line.Write(state[i : i+1])
			lead.apply("during")
			time.Sleep(10 * time.Minute)
		}
		c.must(lead.Snapshot())
		c.must(lead.AddNonvoter("n4", "addr-n4", 0, 0))
		c.heartbeatsOnly()
		overtaken := lead.Apply([]byte("overtaken"), 0)
		time.Sleep(10 * sync)
		u.line.Write(state[len(state)-1:])
		u.line.Close()
		c.want(overtaken, raft.ErrAbortedByRestore)
		after := lead.Apply([]byte("after"), 0)
		time.Sleep(time.Second / 2)
		c.net.Intercept(nil)
		if err := <-restored; err != nil {
			t.Fatal(err)
		}
		c.must(after)
		c.expect("x", "after")
		for _, n := range append(followers, lead) {
			n.restart()
			if n.suffrage("n4") != "Nonvoter" {
				t.Errorf("%s has lost the member that was added during the upload", n.id)
			}
		}
		c.leader()
		c.expect("x", "after")
	})
}

// A backup whose upload never completes changes nothing, and blocks neither writes nor a later
// Restore.
func TestNodeRestoreWithUnfinishedUpload(t *testing.T) {
	for _, tt := range []struct {
		name string
		end  func(c *cluster, lead *node, u *upload) // ends the upload
		want string
	}{
		{"ends early", func(_ *cluster, _ *node, u *upload) { u.line.Close() }, "size didn't match"},
		{"fails", func(_ *cluster, _ *node, u *upload) { u.line.CloseWithError(errors.New("the line is broken")) }, "the line is broken"},
		{"hangs, and the next one comes", func(c *cluster, lead *node, u *upload) {
			if err := lead.restoreTo("next"); err == nil || !strings.Contains(err.Error(), "another one is being restored") {
				c.t.Errorf("a second Restore right after the first has begun: %v", err)
			}
			time.Sleep(time.Minute)
			if err := lead.restoreTo("a", "b"); err != nil {
				c.t.Error(err)
			}
		}, "a later call of Restore has replaced this call"},
		{"hangs, and the leadership is handed over", func(c *cluster, lead *node, u *upload) {
			if err := outcome(lead.LeadershipTransfer()); err == nil {
				c.t.Error("a leader hands over while it restores a snapshot")
			}
			time.Sleep(time.Minute)
			c.must(lead.LeadershipTransfer())
		}, raft.ErrLeadershipLost.Error()},
		{"hangs, and the leader is cut off", func(c *cluster, lead *node, _ *upload) {
			c.isolate(lead)
			c.leaderOf(c.others(lead)...)
			c.heal()
		}, raft.ErrLeadershipLost.Error()},
	} {
		t.Run(tt.name, func(t *testing.T) {
			bubble(t, options{config: rarely, sync: time.Millisecond}, func(t *testing.T, c *cluster) {
				lead, _ := c.split()
				lead.apply("a")
				u := newUpload(100)
				restored := u.begin(lead)
				u.line.Write([]byte("half"))
				lead.apply("b")
				tt.end(c, lead, u)
				err := <-restored
				if err == nil || !strings.Contains(err.Error(), tt.want) || err != raft.ErrLeadershipLost && !errors.Is(err, raft.ErrNoEffect) {
					t.Errorf("Restore: %v, want %q", err, tt.want)
				}
				u.line.Close()
				c.leader().apply("c")
				c.expect("a", "b", "c")
			})
		})
	}
}

// A new cluster that is restored from a backup reuses no log index of the lost cluster, because
// services use indexes as versions. It does not matter how much the lost cluster wrote after the
// backup, whether Restore gets the backup's metadata, or how often the restore is repeated.
func TestNodeRestoreReusesNoIndex(t *testing.T) {
	need.Slow(t)
	var highest uint64
	for round := range 3 {
		bubble(t, options{size: 1, config: rarely}, func(t *testing.T, c *cluster) {
			// Every bubble starts at the same virtual time; this makes the rounds differ.
			time.Sleep(time.Duration(round) * time.Hour)
			lead := c.leader()
			if highest > 0 {
				state := encodeJournal("a")
				if err := lead.Restore(&raft.SnapshotMeta{Size: int64(len(state))}, bytes.NewReader(state), 0); err != nil {
					t.Fatal(err)
				}
			}
			f := lead.Apply([]byte("first"), 0)
			c.must(f)
			if f.Index() <= highest {
				t.Errorf("index %d is reused: the previous cluster had reached %d", f.Index(), highest)
			}
			lead.fill(1000) // these entries are not in the backup
			highest = lead.LastIndex()
		})
	}
}

// A Restore with an unsupported version, a wrong size or a failing reader changes nothing. A
// Restore during a membership change waits for the change.
func TestNodeRestoreRefused(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		lead.apply("a")
		for _, tt := range []struct {
			meta raft.SnapshotMeta
			data io.Reader
			want string
		}{
			{raft.SnapshotMeta{Version: 2}, strings.NewReader(""), "unsupported snapshot version 2"},
			{raft.SnapshotMeta{Version: 1, Size: 3}, strings.NewReader("ab"), "size didn't match (2 != 3)"},
			{raft.SnapshotMeta{Version: 1, Size: 3}, failingReader{}, "failed to write snapshot: no more"},
		} {
			if err := lead.Restore(&tt.meta, tt.data, 0); err == nil || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("%v, want %q", err, tt.want)
			}
		}
		for _, f := range followers {
			f.disk.gate.Hold()
		}
		change := lead.AddNonvoter("x", "x", 0, 0)
		c.wait("the change to be in force", func() bool { return lead.suffrage("x") != "" })
		restored := make(chan error, 1)
		go func() { restored <- lead.restoreTo("x") }()
		time.Sleep(time.Second / 10)
		if len(restored) > 0 || !slices.Equal(lead.fsm.list(), []string{"a"}) {
			t.Errorf("Restore does not wait for a change under way: the FSM has %q", lead.fsm.list())
		}
		for _, f := range followers {
			f.disk.gate.Release()
		}
		c.must(change)
		if err := <-restored; err != nil {
			t.Errorf("Restore during a change: %v", err)
		}
		lead.apply("b")
		c.expect("x", "b")
	})
}

type failingReader struct{}

func (failingReader) Read([]byte) (int, error) { return 0, errors.New("no more") }

// Restore fails if the leader is deposed meanwhile. All servers, including the old leader, end
// up with the next leader's state.
func TestNodeRestoreDeposed(t *testing.T) {
	bubble(t, options{config: rarely}, func(t *testing.T, c *cluster) {
		old := c.leader()
		old.apply("a")
		c.isolate(old)
		if err := old.restoreTo("x"); !errors.Is(err, raft.ErrLeadershipLost) {
			t.Errorf("Restore without a majority: %v", err)
		}
		lead := c.leaderOf(c.others(old)...)
		lead.fill(10)
		want := lead.fsm.list()
		c.must(lead.Snapshot())
		c.heal()
		c.expect(want...)
	})
}

// If the leader's FSM refuses a Restore and cannot be rolled back to its previous state, the leader
// steps down.
func TestNodeRestoreFSMFails(t *testing.T) {
	bubble(t, options{config: rarely}, func(t *testing.T, c *cluster) {
		lead := c.leader()
		lead.apply("a")
		lead.fsm.failing.Store(true)
		if err := lead.restoreTo("x"); !errors.Is(err, errRestore) {
			t.Errorf("Restore: %v, want the FSM's error", err)
		}
		c.wait("the leader to step down", func() bool { return lead.State() != raft.Leader })
	})
}

// A pending Restore returns an error when the node is shut down.
func TestNodeRestoreShutdown(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead := c.leader()
		reader, writer := io.Pipe()
		restored := make(chan error, 1)
		go func() { restored <- lead.Restore(&raft.SnapshotMeta{Version: 1, Size: 5}, reader, 0) }()
		time.Sleep(time.Second)
		lead.Shutdown()
		if err := <-restored; err == nil {
			t.Error("Restore succeeded")
		}
		writer.Close()
	})
}

// A leader's Restore is never committed, and the node then follows a new leader. After a restart
// the node still has the entries that it acknowledged to the new leader.
func TestNodeForkedRestart(t *testing.T) {
	bubble(t, options{config: trailing(2), prepare: shelves}, func(t *testing.T, c *cluster) {
		old, _ := c.split()
		old.fill(20)
		c.converge()
		for _, n := range c.nodes {
			// Gives the next leader a snapshot that is older than the Restore below.
			c.must(n.Snapshot())
		}
		c.isolate(old)
		if err := old.restoreTo("fork"); err == nil {
			t.Fatal("Restore without a majority succeeded")
		}
		lead := c.leaderOf(c.others(old)...)
		lead.apply("b")
		c.heal()
		want := c.converge()
		acked, _ := old.disk.LastIndex()
		time.Sleep(10 * time.Second)

		c.isolate(old)
		old.restart()
		if got := old.LastIndex(); got < acked || slices.Contains(old.fsm.list(), "fork") {
			t.Errorf("last index %d after a restart, had acknowledged %d; FSM %q", got, acked, old.fsm.list())
		}
		c.heal()
		c.leader().apply("z")
		c.expect(append(want, "z")...)
	})
}
