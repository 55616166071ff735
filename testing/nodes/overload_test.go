package nodes

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// heldByHashicorp is how many committed commands hashicorp/raft holds for its FSM by default.
const heldByHashicorp = 129 * 64

var smallDelays = options{latency: time.Millisecond, sync: time.Millisecond}

// flood calls Apply until a call is refused or limit calls are admitted, and returns their number.
func (n *node) flood(limit int, timeout time.Duration) (admitted int) {
	for ; admitted < limit; admitted++ {
		began := time.Now()
		if f := n.Apply(nil, timeout); time.Since(began) >= timeout && errors.Is(f.Error(), raft.ErrEnqueueTimeout) {
			break
		}
	}
	return admitted
}

// A leader whose FSM hangs admits about as many commands as hashicorp/raft. It appends no command
// that it has refused.
func TestOverloadIsRefusedEarly(t *testing.T) {
	bubble(t, smallDelays, func(t *testing.T, c *cluster) {
		lead := c.leader()
		lead.fsm.apply.Hold()
		admitted := lead.flood(3*heldByHashicorp, time.Second)
		if admitted < heldByHashicorp || admitted > heldByHashicorp*5/4 {
			t.Errorf("the leader has admitted %d commands", admitted)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, _, err := lead.Propose(ctx, nil); !errors.Is(err, raft.ErrNoEffect) {
			t.Errorf("Propose returns %v, want ErrNoEffect", err)
		}
		lead.fsm.apply.Release()
		c.must(lead.Barrier(0))
		if applied := len(lead.fsm.list()); applied != admitted {
			t.Errorf("%d commands were admitted, and %d are applied", admitted, applied)
		}
	})
}

// Commands that wait for the followers are no overload. When they are committed all at once, a
// caller still waits only until the FSM has applied one more.
func TestLeaderAdmitsWhatHashicorpAdmits(t *testing.T) {
	const commands, timeout = 2 * heldByHashicorp, 5 * time.Millisecond
	bubble(t, smallDelays, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		lead.fsm.applyTime = time.Millisecond
		for _, n := range followers {
			n.disk.gate.Hold()
		}
		if admitted := lead.flood(commands, timeout); admitted < commands {
			t.Fatalf("the leader has admitted only %d commands while its followers were slow", admitted)
		}
		for _, n := range followers {
			n.disk.gate.Release()
		}
		c.wait("the commit", func() bool { return lead.CommitIndex() > commands })
		if admitted := lead.flood(500, timeout); admitted < 500 {
			t.Errorf("the leader has admitted only %d commands while its FSM made progress", admitted)
		}
	})
}

// Callers that are held back without a timeout return when the server stops leading.
func TestHeldCallersLeaveWithTheLeadership(t *testing.T) {
	for name, end := range map[string]func(*cluster, *node){
		"cut off":  (*cluster).isolate,
		"transfer": func(_ *cluster, lead *node) { lead.LeadershipTransfer() },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, smallDelays, func(t *testing.T, c *cluster) {
				lead := c.leader()
				lead.fsm.apply.Hold()
				lead.flood(3*heldByHashicorp, time.Second)
				held := make(chan raft.Future)
				go func() { held <- lead.Apply(nil, 0) }()
				synctest.Wait()
				end(c, lead)
				select {
				case f := <-held:
					if err := outcome(f); err != raft.ErrNotLeader && err != raft.ErrLeadershipTransferInProgress {
						t.Errorf("the caller gets %v", err)
					}
				case <-time.After(patience):
					t.Error("the caller is still held back")
				}
			})
		})
	}
}

// proposeInCrowds lets callers on each of the given servers repeat Propose for ten seconds. It
// returns how many calls have succeeded on each in the second half, and how many have failed at all.
func proposeInCrowds(t *testing.T, nodes []*node, callers int, timeout time.Duration) (late []atomic.Int64, failed int64) {
	late = make([]atomic.Int64, len(nodes))
	var failures atomic.Int64
	var all sync.WaitGroup
	began := time.Now()
	for i := range callers * len(nodes) {
		all.Go(func() {
			for time.Since(began) < 10*time.Second {
				ctx, cancel := context.WithTimeout(t.Context(), timeout)
				_, _, err := nodes[i/callers].Propose(ctx, nil)
				cancel()
				if at := time.Since(began); err != nil {
					failures.Add(1)
				} else if at > 5*time.Second && at <= 10*time.Second {
					late[i/callers].Add(1)
				}
			}
		})
	}
	all.Wait()
	return late, failures.Load()
}

// The FSM applies 100 commands a second. However many more the callers of Propose want, it gets
// little more work than they wait for, and the servers share most of its rate.
func TestProposeStaysLevelUnderOverload(t *testing.T) {
	for name, tt := range map[string]struct {
		servers int // the followers come first
		callers int
		timeout time.Duration
		mayFail bool
	}{
		"one follower":          {1, 400, time.Second, true},
		"all servers":           {3, 150, time.Second, true},
		"short deadlines":       {3, 30, 200 * time.Millisecond, true},
		"patient callers":       {3, 150, time.Hour, false},
		"a load that just fits": {1, 90, time.Second, false},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, smallDelays, func(t *testing.T, c *cluster) {
				lead, followers := c.split()
				for _, n := range c.nodes {
					n.fsm.applyTime = 10 * time.Millisecond
				}
				c.must(lead.Apply(nil, 0))
				c.converge()
				backlog := make(chan uint64, 1)
				time.AfterFunc(9*time.Second, func() { backlog <- lead.LastIndex() - lead.AppliedIndex() })
				late, failed := proposeInCrowds(t, append(followers, lead)[:tt.servers], tt.callers, tt.timeout)
				if entries := <-backlog; entries > 200 || failed > 0 && !tt.mayFail {
					t.Errorf("%d entries have waited for the FSM, and %d calls have failed", entries, failed)
				}
				for i := range late {
					if got := late[i].Load(); got < int64(300/tt.servers) {
						t.Errorf("only %d calls on server %d have succeeded in five seconds", got, i)
					}
				}
			})
		})
	}
}

// syncingJournal needs 300 ms for a batch of any size.
type syncingJournal struct{ *journal }

func (j syncingJournal) ApplyBatch(entries []*raft.Log) []any {
	time.Sleep(300 * time.Millisecond)
	return make([]any, len(entries))
}

// An FSM whose single commands are slow is not overloaded by those that fit into a batch.
func TestProposeFillsCostlyBatches(t *testing.T) {
	opts := smallDelays
	opts.prepare = func(n *node) { n.user = func(j *journal) raft.FSM { return syncingJournal{j} } }
	bubble(t, opts, func(t *testing.T, c *cluster) {
		lead := c.leader()
		c.must(lead.Apply(nil, 0))
		if _, failed := proposeInCrowds(t, []*node{lead}, 64, time.Second); failed > 0 {
			t.Errorf("%d calls have failed", failed)
		}
	})
}

// timedJournal takes as long for a command as the command says.
type timedJournal struct{ *journal }

func (timedJournal) Apply(e *raft.Log) any {
	d, _ := time.ParseDuration(string(e.Data))
	time.Sleep(d)
	return nil
}

// Slow commands of the past don't fail quick ones, although each round trip shows only a few of those.
func TestProposeRecoversFromSlowCommands(t *testing.T) {
	opts := options{latency: 20 * time.Millisecond, sync: time.Millisecond}
	opts.prepare = func(n *node) { n.user = func(j *journal) raft.FSM { return timedJournal{j} } }
	bubble(t, opts, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		lead.apply("3s", "3s")
		time.Sleep(time.Minute)
		if _, failed := proposeInCrowds(t, followers[:1], 50, time.Second); failed > 0 {
			t.Errorf("%d calls have failed", failed)
		}
	})
}

// slowingJournal needs as long for a batch of any size as sync says.
type slowingJournal struct {
	*journal
	sync *atomic.Int64
}

func (j slowingJournal) ApplyBatch(entries []*raft.Log) []any {
	time.Sleep(time.Duration(j.sync.Load()))
	return make([]any, len(entries))
}

// Batches still fill up if the FSM's disk was quick at first.
func TestProposeFillsBatchesThatTurnCostly(t *testing.T) {
	for _, slow := range []time.Duration{10 * time.Millisecond, 30 * time.Millisecond, 300 * time.Millisecond} {
		opts, syncTime := smallDelays, new(atomic.Int64)
		opts.prepare = func(n *node) { n.user = func(j *journal) raft.FSM { return slowingJournal{j, syncTime} } }
		bubble(t, opts, func(t *testing.T, c *cluster) {
			lead := c.leader()
			syncTime.Store(int64(2 * time.Millisecond))
			c.must(lead.Apply(nil, 0))
			for range 10 {
				lead.Apply(nil, 0)
			}
			c.must(lead.Barrier(0))
			syncTime.Store(int64(slow))
			proposeInCrowds(t, []*node{lead}, 1, time.Second)
			if _, failed := proposeInCrowds(t, []*node{lead}, 50, slow*10/3); failed > 0 {
				t.Errorf("with syncs of %v, %d calls have failed", slow, failed)
			}
		})
	}
}

// A server is often removed because its FSM hangs. The calls that it holds back must learn of that.
func TestRemovalEndsHeldCalls(t *testing.T) {
	opts := smallDelays
	opts.config = func(conf *raft.Config) { conf.ShutdownOnRemove = false }
	bubble(t, opts, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		hung := followers[0]
		lead.apply("a")
		c.converge()
		hung.fsm.apply.Hold()
		defer hung.fsm.apply.Release()
		lead.apply("b")
		time.Sleep(time.Minute)
		time.AfterFunc(time.Second, func() { lead.RemoveServer(hung.id, 0, 0) })
		for _, when := range []string{"before", "after"} {
			ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
			if _, _, err := hung.Propose(ctx, nil); !errors.Is(err, raft.ErrRemoved) {
				t.Errorf("a call from %s the removal returns %v, want ErrRemoved", when, err)
			}
			cancel()
		}
	})
}

// One missed deadline does not fail the later calls of a distant follower, which use half of the FSM's time.
func TestOneMissedDeadlineFailsNoOtherCall(t *testing.T) {
	bubble(t, options{latency: 150 * time.Millisecond, sync: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		for _, n := range c.nodes {
			n.fsm.applyTime = 5 * time.Millisecond
		}
		lead.apply("a")
		c.converge()
		var failed atomic.Int64
		var all sync.WaitGroup
		for i := range 1000 {
			timeout := time.Second
			if i == 300 {
				timeout = time.Millisecond
			}
			all.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), timeout)
				defer cancel()
				if _, _, err := followers[0].Propose(ctx, nil); err != nil {
					failed.Add(1)
				}
			})
			time.Sleep(10 * time.Millisecond)
		}
		all.Wait()
		if failed.Load() != 1 {
			t.Errorf("%d calls have failed, want 1", failed.Load())
		}
	})
}
