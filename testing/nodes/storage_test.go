package nodes

import (
	"errors"
	"io"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file tests what nodes do when their stores fail or hang (R16).

var errFull = errors.New("no space left on device")

// A leader whose log store fails steps down, and another server takes over. The failed server
// neither campaigns nor votes while the failure lasts, and afterwards rejoins without a
// restart.
func TestNodeLeaderDiskFull(t *testing.T) {
	bubble(t, options{latency: time.Millisecond, sync: time.Millisecond}, func(t *testing.T, c *cluster) {
		sick, _ := c.split()
		sick.apply("a")
		sick.disk.fail(errFull)
		f := sick.Apply([]byte("unknown"), 0)
		err := outcome(f)
		if !errors.Is(err, raft.ErrLeadershipLost) && !errors.Is(err, errFull) {
			t.Errorf("outcome %v", err)
		}
		c.wait("the leader to step down", func() bool { return sick.State() == raft.Follower })
		lead := c.leaderOf(c.others(sick)...)
		lead.apply("b")
		if sick.Stats()["store_error"] == "" {
			t.Error("the failure is not in Stats")
		}
		term := lead.CurrentTerm()
		time.Sleep(time.Minute)
		if lead.State() != raft.Leader || lead.CurrentTerm() != term {
			t.Errorf("the failed server disturbs the cluster: %v has term %d, was %d", lead, lead.CurrentTerm(), term)
		}
		if sick.AppliedIndex() > sick.disk.last() {
			t.Errorf("applied %d, durable %d", sick.AppliedIndex(), sick.disk.last())
		}
		sick.disk.fail(nil)
		c.converge()
		if err := sick.Stats()["store_error"]; err != "" {
			t.Errorf("the store works again, but Stats still reports %q", err)
		}
		c.must(lead.LeadershipTransferToServer(sick.id, sick.addr))
		c.leaderOf(sick).apply("c")
		c.converge()
	})
}

// last returns the index of the last log entry on the disk.
func (d *disk) last() uint64 {
	last, _ := d.LastIndex() // never fails
	return last
}

// A follower whose log store fails does not count for commits, and catches up when the store
// works again.
func TestNodeFollowerDiskFull(t *testing.T) {
	bubble(t, options{latency: time.Millisecond, sync: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		sick, other := followers[0], followers[1]
		sick.disk.fail(errFull)
		lead.apply("a")
		other.stop()
		f := lead.Apply([]byte("not by this one"), 0)
		if err := outcome(f); err == nil {
			t.Error("a write was acknowledged by one disk of three")
		}
		other.start()
		c.leaderOf(lead, other).apply("b")
		sick.disk.fail(nil)
		c.converge()
	})
}

// A cluster whose disks are all full has no leader, and recovers by itself when there is room
// again.
func TestNodeAllDisksFull(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead, _ := c.split()
		lead.apply("a")
		for _, n := range c.nodes {
			n.disk.fail(errFull)
		}
		lead.Apply([]byte("b"), 0)
		time.Sleep(time.Minute)
		term := lead.CurrentTerm()
		time.Sleep(10 * time.Minute)
		for _, n := range c.nodes {
			if n.State() == raft.Shutdown || n.CurrentTerm() > term+20 {
				t.Errorf("%v with term %d, was %d ten minutes ago", n, n.CurrentTerm(), term)
			}
			n.disk.fail(nil)
		}
		c.leader().apply("c")
		c.converge()
	})
}

// An I/O error stops the node, because the contents of its disk are then unknown. The other
// servers continue.
func TestNodeStoreError(t *testing.T) {
	for _, tt := range []struct {
		name  string
		fail  func(*disk)
		leads bool
	}{
		{"leader, log", func(d *disk) { d.fail(syscall.EIO) }, true},
		{"follower, log", func(d *disk) { d.fail(syscall.EIO) }, false},
		{"follower, stable store", func(d *disk) { d.failStable(syscall.EIO) }, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			bubble(t, options{}, func(t *testing.T, c *cluster) {
				lead, followers := c.split()
				broken := lead
				if !tt.leads {
					broken = followers[0]
				}
				tt.fail(broken.disk)
				if tt.leads {
					if err := outcome(lead.Apply([]byte("x"), 0)); err == nil || errors.Is(err, errPending) {
						t.Errorf("outcome %v", err)
					}
				} else {
					lead.apply("a")
					// Forces a write of the new term.
					c.must(lead.LeadershipTransferToServer(followers[1].id, followers[1].addr))
					c.leaderOf(followers[1]).apply("b")
				}
				c.wait("the node to stop", func() bool { return broken.State() == raft.Shutdown })
				c.want(broken.Apply(nil, 0), raft.ErrRaftShutdown)
				if err := outcome(broken.Shutdown()); err != nil {
					t.Errorf("Shutdown: %v", err)
				}
				broken.up = false
				c.leader().apply("z")
			})
		})
	}
}

// A server that cannot store a new term acknowledges nothing in that term, and continues when
// its disk has room again.
func TestNodeFullDiskAtNewTerm(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		full, next := followers[0], followers[1]
		full.disk.failStable(errFull)
		c.must(lead.LeadershipTransferToServer(next.id, next.addr))
		c.leaderOf(next).apply("a")
		time.Sleep(time.Minute)
		if term, _ := full.disk.GetUint64([]byte("CurrentTerm")); term >= next.CurrentTerm() {
			t.Fatalf("the disk took term %d", term)
		}
		c.isolate(lead) // a commit now needs the server with the full disk
		if f := next.Apply([]byte("b"), 0); outcome(f) == nil {
			t.Error("a server that has not stored its leader's term has counted for a commit")
		}
		full.disk.failStable(nil)
		c.leader().apply("c")
		c.heal()
		c.converge()
	})
}

// A server that cannot read committed entries retries, and stops if the failure lasts. Its FSM
// must neither skip an entry nor stay behind unnoticed (R16). The test restarts the server so
// that the entries are no longer in memory.
func TestNodeUnreadableEntries(t *testing.T) {
	errDecode := errors.New("input buffer too small")
	for _, tt := range []struct {
		name  string
		lasts time.Duration
		stops bool
	}{
		{"for a while", 5 * time.Second, false},
		{"for good", 20 * time.Second, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			bubble(t, options{}, func(t *testing.T, c *cluster) {
				lead, followers := c.split()
				sick := followers[0]
				for _, cmd := range []string{"a", "b", "c"} {
					lead.apply(cmd)
				}
				c.isolate(sick)
				sick.restart()
				sick.disk.failReads(errDecode)
				c.heal()
				time.Sleep(tt.lasts)
				sick.disk.failReads(nil)
				if stopped := sick.State() == raft.Shutdown; stopped != tt.stops {
					t.Fatalf("after %v: stopped %v, want %v", tt.lasts, stopped, tt.stops)
				}
				if tt.stops {
					if err := sick.Stats()["store_error"]; !strings.Contains(err, errDecode.Error()) {
						t.Errorf("the server stopped because of %q, want the read error", err)
					}
					sick.restart()
				}
				c.leader().apply("d")
				c.expect("a", "b", "c", "d")
			})
		})
	}
}

// A leader whose disk hangs tries to transfer its leadership. If the transfer fails, the leader
// steps down, even though the followers still answer its heartbeats. Another server takes over, and
// the old leader does not lead again while its disk hangs.
func TestNodeHungDisk(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		hung, others := c.split()
		hung.apply("a")
		c.net.Intercept(func(m rafttest.Message) error {
			if isTimeoutNow(m.Request) {
				return errors.New("lost")
			}
			return nil
		})
		hung.disk.gate.Hold()
		start := time.Now()
		stop := make(chan struct{})
		writes := make(chan struct{})
		go func() { // the followers' disks suffice to commit these writes
			defer close(writes)
			for {
				select {
				case <-stop:
					return
				case <-time.After(100 * time.Millisecond):
					hung.Apply([]byte("x"), 0)
				}
			}
		}()
		c.wait("the leader to step down", func() bool { return hung.State() != raft.Leader })
		if took, limit := time.Since(start), max(2*time.Second, 5*hung.conf.ElectionTimeout)+time.Second; took > limit {
			t.Errorf("stepped down after %v, want %v at most", took, limit)
		}
		close(stop)
		<-writes
		lead := c.leaderOf(others...)
		lead.apply("z")
		if age, err := time.ParseDuration(hung.Stats()["write_age"]); err != nil || age < time.Second {
			t.Errorf("write_age %v, error %v", age, err)
		}
		time.Sleep(time.Minute)
		if lead.State() != raft.Leader {
			t.Error("the new leader did not last")
		}
		hung.disk.gate.Release()
		c.converge()
	})
}

// A follower with a hung disk shows that in Stats, and does not delay writes.
func TestNodeHungFollower(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		hung := followers[0]
		hung.disk.gate.Hold()
		start := time.Now()
		lead.apply("a", "b")
		if took := time.Since(start); took != 0 {
			t.Errorf("writes took %v, as if they waited for the hung disk", took)
		}
		time.Sleep(10 * time.Second)
		if age, err := time.ParseDuration(hung.Stats()["write_age"]); err != nil || age < 9*time.Second {
			t.Errorf("write_age %v, error %v", age, err)
		}
		if hung.Stats()["durable_index"] == lead.Stats()["durable_index"] {
			t.Error("the hung follower looks as if it had stored everything")
		}
		hung.disk.gate.Release()
		c.converge()
	})
}

// If a follower under load refuses AppendEntries requests, or its pipeline breaks, replication to
// that follower does not get stuck. It resumes within a heartbeat interval.
func TestNodeRefusedAppend(t *testing.T) {
	for _, latency := range []time.Duration{0, 5 * time.Millisecond} {
		bubble(t, options{latency: latency, sync: latency}, func(t *testing.T, c *cluster) {
			lead, followers := c.split()
			term := lead.CurrentTerm()
			unlucky := followers[0]
			var count atomic.Int64
			c.net.Intercept(func(m rafttest.Message) error {
				r, ok := m.Request.(*raft.AppendEntriesRequest)
				if !ok || m.To != unlucky.addr || len(r.Entries) == 0 {
					return nil
				}
				if count.Add(1)%10 == 3 {
					return errors.New("broken pipe")
				}
				return nil
			})
			for i := range 300 {
				switch i % 100 {
				case 50: // requests in flight fail, and later ones are rejected
					unlucky.disk.fail(errFull)
				case 60:
					unlucky.disk.fail(nil)
				}
				lead.Apply([]byte("x"), 0)
				time.Sleep(time.Millisecond)
			}
			c.net.Intercept(nil)
			start := time.Now()
			c.converge()
			if took := time.Since(start); took > 500*time.Millisecond {
				t.Errorf("replication took %v to recover", took)
			}
			if lead.State() != raft.Leader || lead.CurrentTerm() != term {
				t.Errorf("%v of term %d, want it to lead term %d", lead, lead.CurrentTerm(), term)
			}
		})
	}
}

// A follower that was down for a long time gets entries as soon as it is back. A follower whose
// log has diverged a lot is repaired in a few round trips.
func TestNodeCatchUp(t *testing.T) {
	const latency = 10 * time.Millisecond
	bubble(t, options{latency: latency}, func(t *testing.T, c *cluster) {
		old := c.leader()
		c.isolate(old)
		for range 2000 {
			old.Apply([]byte("lost"), 0)
		}
		lead := c.leaderOf(c.others(old)...)
		lead.fill(2000)
		time.Sleep(10 * time.Minute)
		c.heal()
		start := time.Now()
		c.converge()
		// The bound allows for the timeout of lost messages, the search for the matching
		// entry, and sending 2000 entries.
		if took := time.Since(start); took > wireTimeout+2*time.Second {
			t.Errorf("took %v", took)
		}
	})
}

// After a failed write has stopped a node, the node writes nothing more, not even writes that were
// already queued (R16). A later write would land after a gap, or after entries that should have
// been deleted, and the next start would mistake the result for a valid log.
func TestNoWriteAfterAFatalWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		conf := raft.DefaultConfig()
		conf.LocalID, conf.LogOutput = "a", io.Discard
		store := &lastWrite{InmemStore: raft.NewInmemStore()}
		snaps := raft.NewInmemSnapshotStore()
		addr, trans := raft.NewInmemTransport("a")
		all := raft.Configuration{Servers: []raft.Server{{ID: conf.LocalID, Address: addr}}}
		if err := raft.BootstrapCluster(conf, store, store, snaps, trans, all); err != nil {
			t.Fatal(err)
		}
		r, err := raft.NewRaft(conf, &rafttest.MockFSM{}, store, store, snaps, trans)
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		last := r.LastIndex()

		store.fails.Store(true)
		r.Apply([]byte("x"), 0)
		synctest.Wait() // the write of "x" has begun
		r.Apply([]byte("y"), 0)
		time.Sleep(time.Minute)
		if r.State() != raft.Shutdown {
			t.Errorf("the node is a %v after an I/O error", r.State())
		}
		if err := r.Shutdown().Error(); err != nil {
			t.Error(err)
		}
		if got, _ := store.LastIndex(); got != last {
			t.Errorf("entries up to %d are on disk, want none after the failed write of %d", got, last+1)
		}
	})
}

// lastWrite is a store that can fail: once the field fails is set, its next write takes a second
// and returns an error.
type lastWrite struct {
	*raft.InmemStore
	fails atomic.Bool
}

func (s *lastWrite) StoreLogs(entries []*raft.Log) error {
	if s.fails.CompareAndSwap(true, false) {
		time.Sleep(time.Second)
		return syscall.EIO
	}
	return s.InmemStore.StoreLogs(entries)
}
