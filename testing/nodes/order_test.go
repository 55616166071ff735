package nodes

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/distant"
	"github.com/hashicorp/raft/internal/testkit/simnet"
)

// This file tests the order of queued commands and the calls that follow them.

func TestCallsDoNotOvertakeQueuedCommands(t *testing.T) { distant.CheckOrder(t, plainTCP.Start) }

// queue passes commands to Apply one by one, and waits for none.
func (n *node) queue(commands ...string) (futures []raft.Future) {
	for _, command := range commands {
		futures = append(futures, n.Apply([]byte(command), 0))
		synctest.Wait()
	}
	return futures
}

// runningCall is the future of a blocking call.
type runningCall chan error

func (c runningCall) Error() error { return <-c }

// startCall makes a call in the background, and returns once it has blocked.
func startCall(call func() error) runningCall {
	result := make(runningCall, 1)
	go func() { result <- call() }()
	synctest.Wait()
	return result
}

func TestBarrierFollowsQueuedCommands(t *testing.T) {
	bubble(t, options{sync: 10 * time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, _ := c.split()
		commands := []string{"a", "b", "c", "d"}
		lead.queue(commands...)
		c.must(lead.Barrier(0))
		if got := lead.fsm.list(); !slices.Equal(got, commands) {
			t.Errorf("after the barrier, the FSM has %q", got)
		}
	})
}

// A leader that can't commit leaves commands queued. The outcome of a restore decides on them.
func TestRestoreDecidesOnQueuedCommands(t *testing.T) {
	for _, tt := range []struct {
		name                  string
		snapshot              string
		restoreErr, queuedErr error
		state                 []string
	}{
		{"accepted", `["x"]`, nil, raft.ErrAbortedByRestore, []string{"x", "later"}},
		{"rolled back", "no journal", raft.ErrNoEffect, nil, []string{"old", "appended", "a", "b", "forwarded", "later"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			bubble(t, options{}, func(t *testing.T, c *cluster) {
				lead, followers := c.split()
				lead.apply("old")
				c.must(lead.Snapshot())
				c.heartbeatsOnly()
				lead.queue("appended")
				time.Sleep(lead.conf.HeartbeatTimeout / 2)
				last := lead.LastIndex()
				queued := append(lead.queue("a", "b"), lead.Barrier(0), startCall(func() error {
					_, _, err := followers[0].Propose(t.Context(), []byte("forwarded"))
					return err
				}))
				if lead.LastIndex() != last {
					t.Fatal("the leader has not left the commands queued")
				}

				lead.fsm.restore.Hold()
				u := newUpload(len(tt.snapshot))
				restored := u.begin(lead)
				u.line.Write([]byte(tt.snapshot))
				u.line.Close()
				synctest.Wait()
				later := lead.Apply([]byte("later"), 0)
				lead.fsm.restore.Release()
				c.net.Intercept(nil)

				if err := <-restored; !errors.Is(err, tt.restoreErr) {
					t.Fatalf("Restore returns %v, want %v", err, tt.restoreErr)
				}
				for i, f := range queued {
					if err := outcome(f); err != tt.queuedErr {
						t.Errorf("queued call %d returns %v, want %v", i, err, tt.queuedErr)
					}
				}
				c.must(later)
				c.expect(tt.state...)
			})
		})
	}
}

// One command is uncommitted, and 20 are queued. The transfer succeeds, whatever it takes along.
func TestLastBatchBeforeATransfer(t *testing.T) {
	const flush = 5 * time.Millisecond
	for _, tt := range []struct {
		name                string
		flush               time.Duration
		rate                int // of each connection; 0 for no limit
		uncommitted, queued int // the sizes of the commands
		applied             int // how many of the queued commands succeed
	}{
		{"all fit", flush, 0, 8, 10 << 10, 20},
		{"some fit", flush, 0, 8, 50 << 10, 5},
		{"too much is uncommitted", flush, 0, 300 << 10, 8, 0},
		{"a thin line", flush, distant.ThinLine, 8, 50 << 10, 5},
		{"slow disks", 600 * time.Millisecond, 0, 8, 8, 20},
	} {
		t.Run(tt.name, func(t *testing.T) {
			distant.Zones.Run(t, func(t *testing.T, network *simnet.Network) {
				leader, _ := plainTCP.Start(t, network, tt.flush)
				network.SetConnRate(tt.rate)
				distant.Queue(leader, 1, tt.uncommitted)
				futures := distant.Queue(leader, 20, tt.queued)
				if err := leader.LeadershipTransfer().Error(); err != nil {
					t.Fatal(err)
				}
				for i, f := range futures {
					var want error
					if i >= tt.applied {
						want = raft.ErrLeadershipTransferInProgress
					}
					if err := f.Error(); err != want {
						t.Fatalf("command %d returns %v, want %v", i, err, want)
					}
				}
			})
		})
	}
}

func TestTransferLeavesALargeCommandBehind(t *testing.T) {
	bubble(t, options{sync: 10 * time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, _ := c.split()
		futures := lead.queue("a", string(make([]byte, 300<<10)), "b")
		c.must(lead.LeadershipTransfer())
		c.want(futures[1], raft.ErrLeadershipTransferInProgress)
		c.expect("a")
	})
}

func TestLastBatchIsKeptBehindASlowFSM(t *testing.T) {
	bubble(t, options{sync: 10 * time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, _ := c.split()
		lead.fsm.apply.Hold()
		index := lead.LastIndex() + 1
		lead.queue(string(make([]byte, 1<<20)))
		c.wait("the commit", func() bool { return lead.CommitIndex() == index })
		futures := lead.queue("a", "b", "c")
		c.must(lead.LeadershipTransfer())
		lead.fsm.apply.Release()
		c.must(futures[2])
	})
}

// The last batch prolongs a transfer by its size, and only for a target that seemed to be well.
func TestTransferWithALastBatchTimesOut(t *testing.T) {
	for _, tt := range []struct {
		name      string
		silentFor time.Duration // the target, before the transfer
		size      int
		timeout   time.Duration
	}{
		{"a small batch", 0, 8, time.Second},
		{"a large batch", 0, 128 << 10, 3 * time.Second},
		{"the target is down", time.Second, 128 << 10, time.Second},
		{"a heartbeat is overdue", 300 * time.Millisecond, 128 << 10, time.Second},
	} {
		t.Run(tt.name, func(t *testing.T) {
			bubble(t, options{sync: 10 * time.Millisecond}, func(t *testing.T, c *cluster) {
				lead, followers := c.split()
				c.converge()
				target := followers[0]
				c.isolate(target)
				time.Sleep(tt.silentFor)
				lead.queue("a", string(make([]byte, tt.size)))
				began := time.Now()
				err := outcome(lead.LeadershipTransferToServer(target.id, target.addr))
				if took := time.Since(began); err == nil || took.Round(time.Second/10) != tt.timeout {
					t.Errorf("the transfer returns %v after %v", err, took)
				}
			})
		})
	}
}

// The target answers no heartbeat while the last batch fills its line.
func TestLastBatchReachesATargetBehindAThinLine(t *testing.T) {
	distant.Zones.Run(t, func(t *testing.T, network *simnet.Network) {
		leader, _ := plainTCP.Start(t, network, 5*time.Millisecond)
		network.SetRate("a", "b", distant.ThinLine)
		distant.Queue(leader, 200, 1000)
		if err := leader.LeadershipTransferToServer("b", "b").Error(); err != nil {
			t.Error(err)
		}
	})
}

// Under steady writes, a distant target always lacks committed entries. It still gets the time for
// the last batch, with a pipeline or without.
func TestLastBatchReachesADistantTarget(t *testing.T) {
	for _, inFlight := range []int{0, 1} {
		for _, every := range []time.Duration{7 * time.Millisecond, 20 * time.Millisecond} {
			connect := distant.Connect(func(_ *testing.T, port *simnet.Port) raft.Transport { return tcpAt(port, inFlight) })
			distant.Zones.Run(t, func(t *testing.T, network *simnet.Network) {
				leader, _ := connect.Start(t, network, 5*time.Millisecond)
				network.SetDetour("a", "b", 40*time.Millisecond)
				network.SetRate("a", "b", 200_000)
				for range 50 {
					time.Sleep(every)
					leader.Apply(make([]byte, 100), 0)
				}
				distant.Queue(leader, 240, 1000)
				if err := leader.LeadershipTransferToServer("b", "b").Error(); err != nil {
					t.Errorf("with MaxRPCsInFlight %d and a write every %v: %v", inFlight, every, err)
				}
			})
		}
	}
}

// A target that answers heartbeats, but whose acknowledgement is overdue, gets no time for the last batch.
func TestLastBatchDoesNotWaitForAHungDisk(t *testing.T) {
	distant.Zones.Run(t, func(t *testing.T, network *simnet.Network) {
		servers := plainTCP.Cluster(t, network, 5*time.Millisecond)
		leader := servers[0].Raft
		servers[1].Disk.Flush.Store(int64(20 * time.Second))
		leader.Apply(nil, 0)
		time.Sleep(150 * time.Millisecond)
		distant.Queue(leader, 240, 1000)
		began := time.Now()
		if err := leader.LeadershipTransferToServer("b", "b").Error(); err == nil || time.Since(began) > time.Second {
			t.Errorf("the transfer returns %v after %v", err, time.Since(began))
		}
	})
}

// The process of the chosen successor ends as a transfer with a large last batch begins. The other
// follower takes its place if it is fit and the caller has named nobody. Otherwise the transfer
// fails after about an ElectionTimeout.
func TestTransferToAServerThatHasJustEnded(t *testing.T) {
	for _, tt := range []struct {
		name                      string
		isNamed, isBehind, avoids bool
	}{
		{name: "the other is fit"},
		{name: "the target was named", isNamed: true},
		{name: "the other is behind", isBehind: true},
		{name: "the other avoids the leadership", avoids: true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			bubble(t, options{sync: 10 * time.Millisecond}, func(t *testing.T, c *cluster) {
				lead, followers := c.split()
				chosen, other := followers[0], followers[1]
				other.conf.AvoidLeadership = tt.avoids
				other.restart()
				c.converge()
				time.Sleep(time.Second)
				if tt.isBehind {
					other.disk.gate.Hold()
					defer other.disk.gate.Release()
				}
				chosen.stop()
				lead.queue("a", string(make([]byte, 200<<10)))
				transfer, began := lead.LeadershipTransfer, time.Now()
				if tt.isNamed {
					transfer = func() raft.Future { return lead.LeadershipTransferToServer(chosen.id, chosen.addr) }
				}
				err, succeeds := outcome(transfer()), !tt.isNamed && !tt.isBehind && !tt.avoids
				if took := time.Since(began); (err == nil) != succeeds || took > 1200*time.Millisecond {
					t.Errorf("the transfer returns %v after %v", err, took)
				}
				if leads := other.State() == raft.Leader; leads != succeeds {
					t.Errorf("the other follower is a %v", other.State())
				}
			})
		})
	}
}
