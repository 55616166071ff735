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
)

// This file tests a user's Restore.

// restoreTo calls Restore with a journal that has these commands.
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
			// A majority has it when Restore returns, and it lies beyond everything before.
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

// upload is the reader of a backup that comes in pieces over a line.
type upload struct {
	*io.PipeReader
	line *io.PipeWriter
	meta raft.SnapshotMeta
}

func newUpload(size int) *upload {
	r, w := io.Pipe()
	return &upload{r, w, raft.SnapshotMeta{Version: 1, Size: int64(size)}}
}

// begin calls Restore.
func (u *upload) begin(on *node) (restored chan error) {
	restored = make(chan error, 1)
	go func() { restored <- on.Restore(&u.meta, u, 0) }()
	return restored
}

// While a backup arrives the cluster goes on: for an hour, with writes, with another member and without one. What is not
// committed when all of it is there is overtaken, and what comes then waits and is applied to the restored state.
func TestNodeRestoreAmongWrites(t *testing.T) {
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
				t.Errorf("%s does not know who has become a member meanwhile", n.id)
			}
		}
		c.leader()
		c.expect("x", "after")
	})
}

// A backup that never comes to its end changes nothing, and holds up nobody.
func TestNodeRestoreInVain(t *testing.T) {
	for _, tt := range []struct {
		name string
		end  func(c *cluster, lead *node, u *upload) // the backup's
		want string
	}{
		{"ends early", func(_ *cluster, _ *node, u *upload) { u.line.Close() }, "size didn't match"},
		{"fails", func(_ *cluster, _ *node, u *upload) { u.line.CloseWithError(errors.New("the line is broken")) }, "the line is broken"},
		{"hangs, and the next one comes", func(c *cluster, lead *node, u *upload) {
			if err := lead.restoreTo("next"); err == nil || !strings.Contains(err.Error(), "another one is being restored") {
				c.t.Errorf("a Restore beside one that has just begun: %v", err)
			}
			time.Sleep(time.Minute)
			if err := lead.restoreTo("a", "b"); err != nil {
				c.t.Error(err)
			}
		}, "another Restore has taken the place of this one"},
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
			c.net.Heal()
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

// A cluster that is made anew from a backup uses no index that the lost one had, whatever that has written after the
// backup, and whether or not its metadata is left: services make versions of indexes. Nor does the next one after that.
func TestNodeRestoreGoesOnAbove(t *testing.T) {
	var highest uint64
	for round := range 3 {
		bubble(t, options{size: 1, config: rarely}, func(t *testing.T, c *cluster) {
			time.Sleep(time.Duration(round) * time.Hour) // each bubble begins at the same time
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
				t.Errorf("index %d comes again: the highest of the cluster before was %d", f.Index(), highest)
			}
			lead.fill(1000) // after the backup
			highest = lead.LastIndex()
		})
	}
}

// A Restore that fails before it has begun to change anything changes nothing.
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

// A Restore during which the leader is deposed fails; the state of the next leader
// prevails, also on this server.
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
		c.net.Heal()
		c.expect(want...)
	})
}

// A leader whose FSM refuses a Restore steps down if it cannot roll back.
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

// A node shut down during a Restore answers it.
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

// A node whose history was forked comes back with what it has acknowledged since.
func TestNodeForkedRestart(t *testing.T) {
	bubble(t, options{config: trailing(2), prepare: shelves}, func(t *testing.T, c *cluster) {
		old, _ := c.split()
		old.fill(20)
		c.converge()
		for _, n := range c.nodes {
			c.must(n.Snapshot()) // the next leader's newest, older than the fork's
		}
		c.isolate(old)
		if err := old.restoreTo("fork"); err == nil {
			t.Fatal("Restore without a majority succeeded")
		}
		lead := c.leaderOf(c.others(old)...)
		lead.apply("b")
		c.net.Heal()
		want := c.converge()
		acked, _ := old.disk.LastIndex()
		time.Sleep(10 * time.Second)

		c.isolate(old)
		old.restart()
		if got := old.LastIndex(); got < acked || slices.Contains(old.fsm.list(), "fork") {
			t.Errorf("last index %d after a restart, had acknowledged %d; FSM %q", got, acked, old.fsm.list())
		}
		c.net.Heal()
		c.leader().apply("z")
		c.expect(append(want, "z")...)
	})
}
