package raftstate

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
)

func TestStepsOfALeaseAddUp(t *testing.T) {
	for delay, want := range map[time.Duration]int{0: 1, 1: 1, 2 * time.Second: 5, time.Minute + 3: 5, 24 * time.Hour: 144} {
		lease, steps := timer{Delay: delay}, 1
		for ; lease.afterNextStep() < delay; steps++ {
			lease.Passed = passedTime(lease.afterNextStep())
		}
		same(t, []any{steps, lease.afterNextStep()}, []any{want, delay})
	}
	same(t, (&timer{Delay: math.MaxInt64}).nextStep(), maxLeaseStep)
}

// A step outlasts a snapshot, changes no digest, and counts only for the renewal that it is for.
func TestStepsOfALease(t *testing.T) {
	f, ignoring, restored := emptyFSM(boardMachine), emptyFSM(boardMachine), emptyFSM(boardMachine)
	lease := func(f *fsm[board]) *timer { return f.timers.tree.Get("lease:a") }
	f.call(hold{Name: "a", For: time.Minute})
	ignoring.call(hold{Name: "a", For: time.Minute})
	step := boardMachine.encodeStepEntry("lease:a", lease(f))
	f.applyNext(step)
	ignoring.applyNext(boardMachine.encodeStepEntry("lease:other", lease(f)))
	same(t, f.digest(), ignoring.digest())
	must(t, restored.restore(f.snapshot()))
	same(t, lease(restored).Passed, passedTime(30*time.Second))
	f.applyNext(boardMachine.encodeStepEntry("lease:a", lease(f)))
	passed := lease(f).Passed
	f.applyNext(step) // A former leader's step comes late.
	same(t, lease(f).Passed, passed)
	f.call(hold{Name: "a", For: time.Minute})
	f.applyNext(step)
	same(t, lease(f).Passed, passedTime(0))
	same(t, strings.Contains(f.snapshot(), "Passed"), false)
}

// Steps that raised the leader's quota would crowd the other calls out when many holders fall silent.
// New leases must raise it, or their ends could fall behind for ever.
func TestOnlyNewLeasesRaiseTheQuota(t *testing.T) {
	f := emptyFSM(boardMachine)
	f.call(hold{Name: "a", For: time.Minute})
	same(t, f.schedule.takeNumSet()[leaseQueue], entriesPerLease)
	f.applyNext(boardMachine.encodeStepEntry("lease:a", f.timers.tree.Get("lease:a")))
	f.call(hold{Name: "a", For: time.Minute})
	same(t, f.schedule.takeNumSet()[leaseQueue], 0)
}

// The bytes of a step must stay those that release 19 ignores.
func TestFormatOfAStep(t *testing.T) {
	step := boardMachine.encodeStepEntry("lease:a", &timer{Set: 7, Delay: time.Minute})
	same(t, string(step), `["board","","",{"Keep":30000000000,"Set":7,"Timer":"lease:a"}]`)
}

func TestOnlyASilentHolderCausesSteps(t *testing.T) {
	const ttl = 9 * time.Second
	runCluster(t, boardMachine, 3, func(t *testing.T, c *cluster[board]) {
		leader := c.leader(0)
		time.Sleep(time.Minute) // The servers finish founding the cluster.
		before := c.at(leader).Node.LastIndex()
		var renewed time.Time
		for range 10 {
			renewed = mustCall(c, leader, hold{Name: "a", For: ttl})
			time.Sleep(ttl / 3)
		}
		same(t, c.at(leader).Node.LastIndex()-before, uint64(10))
		time.Sleep(ttl)
		ended, _ := c.read(leader).Ended.Get("a")
		same(t, []any{ended.Sub(renewed), c.at(leader).Node.LastIndex() - before}, []any{ttl, uint64(15)})
	})
}

var leaseSeeds = flag.Int("lease.seeds", 0, "how many seeds TestLeasesUnderFaults plays; 0 for a few")

// leaseFaults are the faults of TestLeasesUnderFaults. Each has ended when its function returns.
var leaseFaults = []func(c *cluster[board], leader int, length time.Duration){
	func(c *cluster[board], _ int, length time.Duration) { c.outage(length) },
	func(c *cluster[board], leader int, _ time.Duration) { c.restart(leader) },
	func(c *cluster[board], leader int, _ time.Duration) {
		_ = c.at(leader).Node.LeadershipTransfer().Error()
	},
	func(c *cluster[board], leader int, length time.Duration) {
		c.network.Stall(c.address(leader))
		time.Sleep(length)
		c.network.Resume(c.address(leader))
	},
	func(c *cluster[board], leader int, length time.Duration) { // All servers restart, some from a snapshot.
		_ = c.at(leader).Node.Snapshot().Error() // There may be nothing new.
		for i := range 3 {
			c.kill(i)
		}
		time.Sleep(length)
		for i := range 3 {
			c.start(i)
		}
	},
	func(c *cluster[board], leader int, _ time.Duration) { // A transfer fails.
		target := c.address(leader + 1)
		c.network.Isolate(target)
		_ = c.at(leader).Node.LeadershipTransferToServer(raft.ServerID(target), target).Error()
		c.network.Heal()
	},
	func(c *cluster[board], leader int, length time.Duration) { // A command is slow on every server.
		c.at(leader).Node.Apply(boardMachine.entryOf(stall{length}, envelope{From: fmt.Sprint(time.Now()), Seq: 1, At: c.at(leader).fsm.published.Load().Index}), 0)
		time.Sleep(length)
	},
	func(c *cluster[board], leader int, length time.Duration) { // The leader's wall clock is set forward.
		s := c.at(leader).fsm.schedule
		s.mu.Lock()
		defer s.mu.Unlock()
		s.wallClock = func(now time.Time) time.Time { return now.UTC().Add(1000 * length) }
	},
}

// renewUntil renews a lease as the guide says, until ctx is done. It returns when it sent the last
// renewal that was acknowledged.
func renewUntil(ctx context.Context, c *cluster[board], lease hold) (sent time.Time) {
	for server := 0; ctx.Err() == nil; {
		attempt, cancel := context.WithTimeout(ctx, lease.For/16)
		began := time.Now()
		_, err := Call(attempt, c.at(server), lease)
		cancel()
		pause := lease.For / 3
		if err == nil {
			sent = began
		} else {
			server, pause = server+1, lease.For/16
		}
		select {
		case <-time.After(time.Until(began.Add(pause))):
		case <-ctx.Done():
		}
	}
	return sent
}

// One fault follows another, with less than the lease's time between them. A holder that renews
// keeps its lease. Each of the others falls silent, and loses its lease neither early nor never.
func TestLeasesUnderFaults(t *testing.T) {
	const ttl, silentHolders, faultsToEnd = 16 * time.Second, 4, 10
	for seed := range uint64(cmp.Or(*leaseSeeds, need.Size(4, 40))) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 0))
			runCluster(t, boardMachine, 3, func(t *testing.T, c *cluster[board]) {
				var holders sync.WaitGroup
				var stops [silentHolders + 1]context.CancelFunc
				var sent [silentHolders + 1]time.Time
				for i := range stops {
					var ctx context.Context
					ctx, stops[i] = context.WithCancel(t.Context())
					holders.Go(func() { sent[i] = renewUntil(ctx, c, hold{Name: fmt.Sprint(i), For: ttl}) })
				}
				time.Sleep(time.Second)
				for round := range silentHolders + faultsToEnd {
					if round < silentHolders {
						stops[round]()
					}
					leaseFaults[rng.IntN(len(leaseFaults))](c, c.leader(0), time.Duration(rng.Int64N(int64(3*ttl))))
					for i := range 3 {
						c.read(i)
					}
					time.Sleep(ttl*5/8 + time.Duration(rng.Int64N(int64(ttl/4))))
				}
				ended := c.read(0).Ended
				stops[silentHolders]()
				holders.Wait()
				for i := range stops {
					if at, hasEnded := ended.Get(fmt.Sprint(i)); hasEnded != (i < silentHolders) || hasEnded && at.Sub(sent[i]) < ttl {
						t.Errorf("holder %d last renewed at %v, and its lease has ended at %v", i, sent[i], at)
					}
				}
			})
		})
	}
}

// An outage that covers a lease's first step leaves its holder the other half.
func TestLeaseEndsAfterAnOutage(t *testing.T) {
	const ttl = 10 * time.Second
	runCluster(t, boardMachine, 3, func(t *testing.T, c *cluster[board]) {
		mustCall(c, 0, hold{Name: "a", For: ttl})
		time.Sleep(ttl / 3)
		c.outage(2 * ttl)
		from := time.Now()
		time.Sleep(ttl)
		ended, _ := c.read(0).Ended.Get("a")
		same(t, ended.Sub(from).Round(time.Second), ttl/2)
	})
}

func TestLeasesAndTimersShareTheirNames(t *testing.T) {
	f := emptyFSM(boardMachine)
	for _, step := range []struct {
		command any
		want    string
	}{
		{hold{"a", time.Hour, true}, "after:a"},
		{hold{"a", time.Hour, false}, "lease:a"},
		{hold{"a", time.Hour, true}, "after:a"},
		{hold{"a", time.Hour, false}, "lease:a"},
		{letGo{"a"}, ""},
	} {
		f.call(step.command)
		restored := emptyFSM(boardMachine)
		must(t, restored.restore(f.snapshot()))
		for _, f := range []*fsm[board]{f, restored} {
			name, _ := f.timers.tree.First()
			same(t, []any{name, len(f.schedule.byName)}, []any{step.want, f.timers.Len()})
		}
	}
}
