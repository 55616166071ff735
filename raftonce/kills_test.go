package raftonce_test

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftonce"
	"github.com/hashicorp/raft/testing/rafttest"
)

var kills = need.SizeFlag("kills", 3, 10, "how many leaders each case of TestLeaderKills kills at least")

// Every increment takes effect exactly once while leaders are killed repeatedly. A client whose own
// server dies retries with the same ticket on another server.
func TestLeaderKills(t *testing.T) {
	for name, c := range map[string]struct {
		onBolt bool
		limit  uint64
	}{
		// 300 tickets are enough to outlast a call's retries, and few enough to keep snapshots
		// small.
		"memory":             {false, 300},
		"bbolt":              {true, 300},
		"memory, 10 tickets": {false, 10},
		"bbolt, 10 tickets":  {true, 10},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t, c.onBolt)
				w.mayForget = c.limit == 10
				w.run(c.limit)
				w.judge()
			})
		})
	}
}

// world is a cluster of counters with its clients.
type world struct {
	*rafttest.Cluster
	t         *testing.T
	mayForget bool
	kills     int

	// dirs has each server's database directory; empty for counters in memory.
	dirs map[raft.ServerID]string

	starting []raft.ServerID // the servers that are waiting for a new FSM, in start order

	killed                    sync.Map // the set of killed *raft.Raft
	calls, unknown, snapshots atomic.Int64

	mu      sync.Mutex
	effects map[raftonce.Ticket]effect

	// repeats and forgotten count how often an already applied ticket was answered as repeated or
	// as forgotten.
	repeats, forgotten int
}

// effect records which log entry applied a ticket's command, and the command's result.
type effect struct {
	index uint64
	value string
}

func newWorld(t *testing.T, onBolt bool) *world {
	w := &world{t: t, dirs: map[raft.ServerID]string{}, effects: map[raftonce.Ticket]effect{}}
	w.Cluster = rafttest.MakeClusterCustom(t, &rafttest.MakeClusterOpts{
		Peers: 3, Bootstrap: true, Seed: 1, LongstopTimeout: time.Minute, MakeFSMFunc: w.newFSM,
		MakeDisk: func(raft.ServerID) (*rafttest.Disk, error) { return rafttest.NewMemDisk(1), nil },
		Configure: func(conf *raft.Config) {
			conf.Logger = hclog.NewNullLogger()
			conf.SnapshotThreshold, conf.SnapshotInterval, conf.TrailingLogs = 20, 100*time.Millisecond, 5
			w.starting = append(w.starting, conf.LocalID)
			if onBolt {
				w.dirs[conf.LocalID] = t.TempDir()
			}
		},
	})
	w.Network().SetLatency(time.Millisecond, 5*time.Millisecond)
	w.Network().Intercept(func(m rafttest.Message) error {
		if _, ok := m.Request.(*raft.InstallSnapshotRequest); ok {
			w.snapshots.Add(1)
		}
		return nil
	})
	return w
}

func (w *world) newFSM() raft.FSM {
	dir := w.dirs[w.starting[0]]
	w.starting = w.starting[1:]
	if dir == "" {
		return watchedCounter{new(counter), w}
	}
	c, err := openFast(dir)
	must(w.t, err)
	return watchedBolt{c, w}
}

type watchedCounter struct {
	*counter
	w *world
}

func (c watchedCounter) Apply(entry *raft.Log) any { return c.w.watch(entry, c.counter.Apply(entry)) }

type watchedBolt struct {
	*boltCounter
	w *world
}

func (c watchedBolt) Apply(entry *raft.Log) any { return c.w.watch(entry, c.boltCounter.Apply(entry)) }

// watch checks that a ticket's command is applied by exactly one log entry, the same on all
// servers.
func (w *world) watch(entry *raft.Log, response any) any {
	var cmd command
	result, ok := response.(raftonce.Result)
	if err := json.Unmarshal(entry.Data, &cmd); err != nil || !ok {
		w.t.Errorf("entry %d: %v, response %v", entry.Index, err, response)
	}
	if cmd.Add == 0 || result.Repeated || result.Refusal != nil {
		return response
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	now := effect{entry.Index, string(result.Value)}
	if before, ok := w.effects[cmd.Ticket]; ok && before != now {
		w.t.Errorf("ticket %v is applied twice: %+v and %+v", cmd.Ticket, before, now)
	}
	w.effects[cmd.Ticket] = now
	return response
}

func (w *world) run(limit uint64) {
	propose(w.t, w.Leader(), command{Ticket: newTicket(w.t, w.Leader()), Limit: limit})

	var clients sync.WaitGroup
	var over atomic.Bool
	defer clients.Wait()
	defer over.Store(true)
	for range 8 {
		clients.Go(func() {
			for !over.Load() && !w.t.Failed() {
				w.call()
			}
		})
	}
	for ; (w.kills < kills() || !w.isExercised()) && !w.t.Failed(); w.kills++ {
		if w.kills > kills()+300 {
			w.t.Fatal("the kills cause no lost answers, or no snapshots")
		}
		w.killLeader()
	}
}

// isExercised reports whether the run has covered all cases of interest: unknown outcomes,
// snapshots, repeated tickets and, if the test allows them, forgotten tickets.
func (w *world) isExercised() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.unknown.Load() > 0 && w.snapshots.Load() > 0 && w.repeats > 0 && (w.forgotten > 0 || !w.mayForget)
}

// killLeader kills the leader, and restarts it once the other servers have moved on. Sometimes
// killLeader first cuts the link from the leader to one follower, so that the follower misses the
// leader's last answers to forwarded commands.
func (w *world) killLeader() {
	leader := w.LeaderNode()
	if deaf := w.Nodes()[rand.IntN(3)]; deaf != leader {
		w.Network().Cut(leader.Address(), deaf.Address())
	}
	time.Sleep(rand.N(150 * time.Millisecond))
	r := leader.Raft()
	w.killed.Store(r, true)
	leader.Crash()
	w.Network().Heal()
	_ = r.Shutdown().Error() // an error is expected, because the disk has crashed
	if db, ok := leader.FSM().(io.Closer); ok {
		must(w.t, db.Close())
	}
	w.Leader()
	time.Sleep(rand.N(400 * time.Millisecond))
	w.starting = append(w.starting, leader.ID())
	must(w.t, leader.Start())
	ctx, cancel := context.WithTimeout(w.t.Context(), time.Minute)
	defer cancel()
	_, err := leader.Raft().ReadIndex(ctx) // waits until the server has caught up
	must(w.t, err)
}

// countingNode counts the attempts that raftonce.Propose has to repeat.
type countingNode struct {
	*raft.Raft
	unknown *atomic.Int64
}

func (n countingNode) Propose(ctx context.Context, command []byte) (any, uint64, error) {
	response, index, err := n.Raft.Propose(ctx, command)
	if err != nil && !errors.Is(err, raft.ErrRaftShutdown) {
		n.unknown.Add(1)
	}
	return response, index, err
}

// onSurvivor calls f with a random server. If f fails and that server has been killed, onSurvivor
// picks a server again and retries.
func (w *world) onSurvivor(f func(raftonce.Node) error) error {
	for {
		r := w.Nodes()[rand.IntN(3)].Raft()
		if r == nil {
			continue
		}
		err := f(countingNode{r, &w.unknown})
		if _, killed := w.killed.Load(r); err == nil || !killed {
			return err
		}
		time.Sleep(time.Millisecond)
	}
}

// call increments the replicated counter once, retrying on other servers, and checks the result.
func (w *world) call() {
	ctx, cancel := context.WithTimeout(w.t.Context(), time.Minute)
	defer cancel()
	w.calls.Add(1)
	var ticket raftonce.Ticket
	var response any
	err := w.onSurvivor(func(node raftonce.Node) (err error) {
		ticket, err = raftonce.NewTicket(ctx, node)
		return err
	})
	if err == nil {
		time.Sleep(rand.N(50 * time.Millisecond))
		err = w.onSurvivor(func(node raftonce.Node) (err error) {
			response, _, err = raftonce.Propose(ctx, node, command{Ticket: ticket, Add: 1}.encode())
			return err
		})
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	result, _ := response.(raftonce.Result)
	switch first, used := w.effects[ticket]; {
	case w.mayForget && errors.Is(err, raftonce.ErrForgotten):
		if used {
			w.forgotten++
		}
	case err != nil:
		w.t.Errorf("a caller on a surviving server got: %v", err)
	case !used || string(result.Value) != first.value:
		w.t.Errorf("ticket %v got %q, and its first result was %q", ticket, result.Value, first.value)
	case result.Repeated:
		w.repeats++
	}
}

// judge checks that every server's counter equals the number of increments that took effect.
func (w *world) judge() {
	var totals []string
	for _, n := range w.Nodes() {
		result := propose(w.t, n.Raft(), command{Ticket: newTicket(w.t, n.Raft())})
		totals = append(totals, string(result.Value))
	}
	w.Close()
	w.t.Logf("%d kills, %d calls, totals %v; %d unknown outcomes, %d repetitions answered, %d refused, %d snapshots sent",
		w.kills, w.calls.Load(), totals, w.unknown.Load(), w.repeats, w.forgotten, w.snapshots.Load())
	want := strconv.Itoa(int(w.calls.Load()))
	if w.mayForget {
		want = strconv.Itoa(len(w.effects))
	}
	same(w.t, totals, []string{want, want, want})
}
