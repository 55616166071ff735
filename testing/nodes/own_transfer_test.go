package nodes

import (
	"flag"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// This file tests leaders that transfer their leadership by themselves (R25), because their
// disk stalls or because AvoidLeadership is set.

// crowd is a group of clients. Each client writes one command after the other to the current
// leader.
type crowd struct {
	c     *cluster
	over  chan struct{}
	group sync.WaitGroup

	mu          sync.Mutex
	acknowledge []string
	last        time.Time     // when the last write was acknowledged
	pause       time.Duration // the longest time without an acknowledged write
	call        time.Duration // the duration of the longest call
}

func (c *cluster) crowd(clients int, pace time.Duration) *crowd {
	w := &crowd{c: c, over: make(chan struct{}), last: time.Now()}
	for i := range clients {
		w.group.Go(func() {
			time.Sleep(pace * time.Duration(i) / time.Duration(clients)) // staggers the clients
			for k := 0; ; k++ {
				w.write(fmt.Sprintf("%d of %d", k, i))
				select {
				case <-w.over:
					return
				case <-time.After(pace):
				}
			}
		})
	}
	return w
}

func (w *crowd) write(command string) {
	i := slices.IndexFunc(w.c.nodes, func(n *node) bool { return n.up && n.State() == raft.Leader })
	if i < 0 {
		return
	}
	start := time.Now()
	err := w.c.nodes[i].Apply([]byte(command), 0).Error()
	w.mu.Lock()
	defer w.mu.Unlock()
	now := time.Now()
	w.call = max(w.call, now.Sub(start))
	if err == nil {
		w.acknowledge = append(w.acknowledge, command)
		w.pause, w.last = max(w.pause, now.Sub(w.last)), now
	}
}

// end stops the clients, and checks that every acknowledged write was applied exactly once.
func (w *crowd) end() {
	w.c.t.Helper()
	close(w.over)
	w.group.Wait()
	applied := map[string]int{}
	for _, command := range w.c.converge() {
		applied[command]++
	}
	for _, command := range w.acknowledge {
		if applied[command] != 1 {
			w.c.t.Errorf("%q was acknowledged and applied %d times", command, applied[command])
		}
	}
}

// The leader's disk hangs for half a minute under load. Writes resume within a second, no call
// takes longer than a second, and no acknowledged write is lost.
func TestNodeLeaderWithHungDisk(t *testing.T) {
	for _, leases := range []bool{false, true} {
		config := func(c *raft.Config) { c.LeaseReads = leases }
		bubble(t, options{latency: 2 * time.Millisecond, sync: time.Millisecond, config: config}, func(t *testing.T, c *cluster) {
			lead, others := c.split()
			term, clients := lead.CurrentTerm(), c.crowd(16, 250*time.Millisecond)
			time.Sleep(time.Second)
			lead.disk.gate.Hold()
			time.Sleep(30 * time.Second)
			next := c.leaderOf(others...)
			if got := next.CurrentTerm(); got != term+1 {
				t.Errorf("%d elections, want one", got-term)
			}
			clients.mu.Lock()
			t.Logf("with leases %v: no write for %v, a call took %v", leases, clients.pause, clients.call)
			if clients.pause > time.Second || clients.call > time.Second {
				t.Error("the pause or a call took more than a second")
			}
			clients.mu.Unlock()
			lead.disk.gate.Release()
			time.Sleep(time.Second)
			clients.end()
			if next.State() != raft.Leader {
				t.Error("the next leader did not last")
			}
		})
	}
}

// All disks pause and recover, and the leader's next write hangs. The followers' past pause does not
// delay the transfer.
func TestLeaderHangsAfterCommonPause(t *testing.T) {
	bubble(t, options{latency: time.Millisecond, sync: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, others := c.split()
		time.Sleep(time.Second)
		lead.disk.gate.Hold()
		lead.Apply([]byte("first"), 0)
		time.Sleep(10 * time.Millisecond)
		for _, n := range others {
			n.disk.gate.Hold()
		}
		lead.Apply([]byte("second"), 0)
		time.Sleep(3 * time.Second)
		for _, n := range c.nodes {
			n.disk.gate.Release()
		}
		time.Sleep(time.Microsecond)
		lead.disk.gate.Hold()
		defer lead.disk.gate.Release()
		time.Sleep(500 * time.Millisecond)
		if !slices.ContainsFunc(others, func(n *node) bool { return n.State() == raft.Leader }) {
			t.Error("no follower has taken over")
		}
	})
}

var slowRuns = flag.Int("slow", 0, "how many ten-minute runs with slow disks to make; 0 means one run of one minute")

// Disks that take about 300 ms per flush cause no leadership transfer. If only the leader's
// disk is that slow, the leadership may move once. So it may if all are slow and writes overlap,
// which gives the followers a head start: that happens in one run of forty.
func TestNodeSlowDisks(t *testing.T) {
	runs, span := *slowRuns, 10*time.Minute
	if runs == 0 {
		runs, span = 1, time.Minute
	}
	for _, tt := range []struct {
		name    string
		slow    func(lead, n *node) bool
		clients int
		moves   uint64 // the most leadership transfers allowed
	}{
		{"the leader's", func(lead, n *node) bool { return n == lead }, 2, 1},
		{"a follower's", func(lead, n *node) bool { return n.id == "n1" && n != lead || n.id == "n2" && lead.id == "n1" }, 2, 0},
		{"all", func(lead, n *node) bool { return true }, 1, 0},
		{"all, with overlapping writes", func(lead, n *node) bool { return true }, 2, 1},
	} {
		t.Run(tt.name, func(t *testing.T) {
			moved := 0
			for range runs {
				bubble(t, options{latency: time.Millisecond, sync: time.Millisecond}, func(t *testing.T, c *cluster) {
					lead, _ := c.split()
					term, clients := lead.CurrentTerm(), c.crowd(tt.clients, 500*time.Millisecond)
					time.Sleep(time.Second)
					for _, n := range c.nodes {
						if tt.slow(lead, n) {
							n.disk.slow.Store(int64(300 * time.Millisecond))
						}
					}
					time.Sleep(span)
					got := c.leader().CurrentTerm() - term
					if got > tt.moves {
						t.Errorf("the leadership has moved %d times, want %d at most", got, tt.moves)
					}
					moved += int(got)
					for _, n := range c.nodes {
						n.disk.slow.Store(0)
					}
					clients.end()
				})
			}
			t.Logf("%d runs of %v, %d moves", runs, span, moved)
		})
	}
}

// A leader with AvoidLeadership stays the leader unless a voter without that setting is available.
// If one is, the leadership is transferred exactly once.
func TestNodeAvoidLeadership(t *testing.T) {
	for _, tt := range []struct {
		name  string
		avoid []raft.ServerID
		down  raft.ServerID
		moves uint64
	}{
		{"one", []raft.ServerID{"n1"}, "", 1},
		{"two", []raft.ServerID{"n1", "n2"}, "", 1},
		{"all", []raft.ServerID{"n1", "n2", "n3"}, "", 0},
		{"all but a dead one", []raft.ServerID{"n1", "n2"}, "n3", 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			avoids := func(n *node) bool { return slices.Contains(tt.avoid, n.id) }
			config := func(c *raft.Config) { c.AvoidLeadership = slices.Contains(tt.avoid, c.LocalID) }
			bubble(t, options{latency: time.Millisecond, sync: time.Millisecond, config: config}, func(t *testing.T, c *cluster) {
				lead, _ := c.split()
				if avoids(lead) && len(tt.avoid) < len(c.nodes) {
					t.Errorf("%s was elected first", lead.id)
				}
				n1 := c.nodes[0]
				if lead != n1 {
					c.must(lead.LeadershipTransferToServer(n1.id, n1.addr))
				}
				for _, n := range c.nodes {
					if n.id == tt.down {
						n.stop()
					}
				}
				term := c.leaderOf(n1).CurrentTerm()
				clients := c.crowd(2, 100*time.Millisecond)
				time.Sleep(10 * time.Second)
				lead = c.leader()
				if got := lead.CurrentTerm() - term; got != tt.moves || tt.moves > 0 && avoids(lead) {
					t.Errorf("%s leads after %d moves, want %d", lead.id, got, tt.moves)
				}
				clients.end()
				if clients.pause > 200*time.Millisecond {
					t.Errorf("no write for %v", clients.pause)
				}
				// If a server was down, it is started next, so that a majority remains without the
				// leader.
				lead.stop()
				if tt.down != "" {
					c.nodes[2].start()
				}
				c.leader().apply("end")
			})
		})
	}
}

// One write is slow on all servers, as a large entry is. The leader stays, and appends nothing of
// its own, so that a service's FSM reaches the commit index.
func TestNodeSlowWriteAddsNoEntry(t *testing.T) {
	bubble(t, options{latency: time.Millisecond, sync: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, others := c.split()
		lead.apply("a")
		c.converge()
		term, last := lead.CurrentTerm(), lead.LastIndex()
		hold := func(n *node, d time.Duration) {
			n.disk.gate.Hold()
			time.AfterFunc(d, n.disk.gate.Release)
		}
		hold(lead, 700*time.Millisecond)
		for _, n := range others {
			hold(n, 400*time.Millisecond)
		}
		lead.apply("slow")
		time.Sleep(5 * time.Second)
		if lead.CurrentTerm() != term || lead.LastIndex() != last+1 {
			t.Errorf("the log ends at %d in term %d, want %d in term %d", lead.LastIndex(), lead.CurrentTerm(), last+1, term)
		}
	})
}

// The leader's disk hangs during the only write of an idle cluster. That entry is evidence enough.
func TestNodeHungDiskWithOneWrite(t *testing.T) {
	bubble(t, options{latency: time.Millisecond, sync: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, others := c.split()
		lead.apply("a")
		c.converge()
		lead.disk.gate.Hold()
		defer lead.disk.gate.Release()
		start := time.Now()
		lead.Apply([]byte("b"), 0)
		c.leaderOf(others...).apply("c")
		if took := time.Since(start); took > 500*time.Millisecond {
			t.Errorf("the next leader wrote after %v", took)
		}
	})
}
