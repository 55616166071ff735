package raftstate

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/testing/rafttest"
)

var (
	kills = flag.Int("kills", 20, "the number of leaders that TestLeaderKills kills")
	seeds = flag.Int("seeds", 1, "the number of simulations in TestSessionsAgainstModel")
)

// addOne applies a call that adds one, and returns its result or its refusal.
func addOne(f *fsm[bank], env envelope) any {
	response := f.applyNext(bankMachine.entryOf(add{1}, env))
	if result, ok := response.(*outcome); ok {
		return result.Value
	}
	return response
}

// addSessions applies a call that changes nothing for each of n new sessions.
func addSessions(f *fsm[bank], n int) {
	for range n {
		at := f.published.Load().Index
		f.applyNext(bankMachine.entryOf(add{0}, envelope{From: fmt.Sprint(at), At: at}))
	}
}

func TestRepeatedCall(t *testing.T) {
	f, first := emptyFSM(bankMachine), envelope{From: "a"}
	same(t, addOne(f, first), "1")
	must(t, f.restore(f.snapshot()))
	same(t, addOne(f, first), "1")
	same(t, addOne(f, envelope{From: "a", Seq: 2, Done: 2}), "2")
	same(t, addOne(f, first), refusedAlreadyReturned)
	same(t, addOne(f, envelope{From: "a", Seq: 1}), refusedAlreadyReturned)
	same(t, f.calls.Sessions.tree.Get("a").Outcomes.Len(), 1)
}

func TestEvictedSession(t *testing.T) {
	f, first := emptyFSM(bankMachine), envelope{From: "a"}
	addOne(f, first)
	addSessions(f, maxSessions-1)
	same(t, addOne(f, first), "1")
	addSessions(f, 1)
	same(t, addOne(f, first), refusedMaybeEvicted)
	same(t, addOne(f, envelope{From: "a", Seq: 1, At: 1}), "2")
	same(t, addOne(f, first), refusedMaybeEvicted) // The session is back, without its old record.
	same(t, f.freeze().Calls.Sessions.Len(), maxSessions)
}

func TestEvictionSparesOtherSessions(t *testing.T) {
	f := emptyFSM(bankMachine)
	for seq := range uint64(4) {
		same(t, addOne(f, envelope{From: "a", Seq: seq}), fmt.Sprint(seq+1))
		addSessions(f, maxSessions-1)
	}
}

// After a recovery, a call's At can be beyond the log. If such a call were applied, its eviction
// would leave Horizon below At, and a repetition would be applied again.
func TestCallFromLongerHistory(t *testing.T) {
	f, call := emptyFSM(bankMachine), envelope{From: "a", At: 2}
	same(t, addOne(f, call), refusedFromLongerHistory)
	same(t, addOne(f, call), refusedFromLongerHistory)
	same(t, addOne(f, call), "1")
	addSessions(f, maxSessions)
	same(t, addOne(f, call), refusedMaybeEvicted)
}

// Calls work after the restore of a backup whose indexes are beyond those of the new log.
func TestBackupFromTheFuture(t *testing.T) {
	backup := emptyFSM(bankMachine)
	backup.Apply(&raft.Log{Index: 1 << 60, Data: bankMachine.entryOf(add{10}, envelope{})})
	addSessions(backup, maxSessions+1)
	runCluster(t, bankMachine, 3, func(t *testing.T, c *cluster[bank]) {
		// A call that is always refused then times out.
		c.network.SetLatency(time.Second/10, time.Second/10)
		must(t, c.restore(c.leader(0), backup.snapshot()))
		for i := range 6 {
			same(t, mustCall(c, i, add{1}), int64(11+i))
		}
	})
}

// loseAnswer starts a call on a follower that hears nothing, and returns when the leader has
// applied the call. The function wait heals the network, and returns the call's outcome.
func loseAnswer(c *cluster[bank], leader int) (wait func() (int64, error)) {
	before := mustCall(c, leader+1, add{0})
	c.network.Cut(c.address(leader), c.address(leader+1))
	c.network.Cut(c.address(leader+2), c.address(leader+1))
	ctx, done := c.context(), make(chan struct{})
	var n int64
	var err error
	go func() { n, err = Call(ctx, c.at(leader+1), add{1}); close(done) }()
	_, errWait := c.at(leader).Wait(ctx, func(s bank) bool { return s.N > before })
	must(c.t, errWait)
	return func() (int64, error) { c.network.Heal(); <-done; return n, err }
}

// proposeSessions adds n sessions on server i, and compacts the logs of servers i and i+2.
func proposeSessions(c *cluster[bank], i, n int) {
	for range n {
		at := c.at(i).fsm.published.Load().Index
		_, _, err := c.at(i).Node.Propose(c.context(), bankMachine.entryOf(add{0}, envelope{From: fmt.Sprint(at), At: at}))
		must(c.t, err)
	}
	for _, j := range []int{i, i + 2} {
		c.read(j)
		must(c.t, c.at(j).Node.Snapshot().Error())
	}
}

func TestLostAnswer(t *testing.T) {
	t.Run("the result comes through a snapshot", func(t *testing.T) {
		runCluster(t, bankMachine, 3, func(t *testing.T, c *cluster[bank]) {
			leader := c.leader(0)
			wait := loseAnswer(c, leader)
			proposeSessions(c, leader, maxSessions-1)
			c.restart(leader)
			n, err := wait()
			same(t, []any{n, err, c.read(0).N}, []any{int64(1), nil, int64(1)})
		})
	})
	t.Run("the record is evicted", func(t *testing.T) {
		runCluster(t, bankMachine, 3, func(t *testing.T, c *cluster[bank]) {
			leader := c.leader(0)
			wait := loseAnswer(c, leader)
			proposeSessions(c, leader, maxSessions)
			c.restart(leader)
			_, err := wait()
			mentions(t, err, "unknown", "evicted")
			matches(t, err, nil, raft.ErrNoEffect)
			same(t, mustCall(c, leader+1, add{0}), int64(1))
		})
	})
	for name, isInBackup := range map[string]bool{"a restored backup has the call": true, "a restored backup lacks the call": false} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, bankMachine, 3, func(t *testing.T, c *cluster[bank]) {
				leader := c.leader(0)
				backup := c.at(leader).fsm.snapshot()
				wait := loseAnswer(c, leader)
				if isInBackup {
					backup = c.at(leader).fsm.snapshot()
				}
				must(t, c.restore(leader, backup))
				c.restart(leader)
				n, err := wait()
				same(t, []any{n, err, c.read(0).N}, []any{int64(1), nil, int64(1)})
			})
		})
	}
}

// A call whose only entry is refused begins anew, and a server that may lag catches up first.
func TestCallOnLaggingServer(t *testing.T) {
	for pause, wantEntries := range map[time.Duration]uint64{0: 2, 2 * assumeStateCurrentFor: 1} {
		runCluster(t, bankMachine, 3, func(t *testing.T, c *cluster[bank]) {
			leader := c.leader(0)
			mustCall(c, leader+1, add{0})
			time.Sleep(pause)
			c.network.Intercept(func(m rafttest.Message) error {
				if r, ok := m.Request.(*raft.AppendEntriesRequest); ok && len(r.Entries) > 0 && m.To == c.address(leader+1) {
					return errors.New("the follower gets no entries")
				}
				return nil
			})
			for range maxSessions + 1 {
				at := c.at(leader).fsm.published.Load().Index
				must(t, c.at(leader).Node.Apply(bankMachine.entryOf(add{0}, envelope{From: fmt.Sprint(at), At: at}), 0).Error())
			}
			last := c.at(leader).Node.LastIndex()
			time.AfterFunc(time.Second/10, func() { c.network.Intercept(nil) })
			same(t, mustCall(c, leader+1, add{1}), int64(1))
			same(t, c.at(leader).Node.LastIndex()-last, wantEntries)
		})
	}
}

func TestKeys(t *testing.T) {
	runCluster(t, bankMachine, 3, func(t *testing.T, c *cluster[bank]) {
		once := func(i int, keep time.Duration, command add) (int64, error) {
			return CallOnce(c.context(), c.at(i), "key", keep, command)
		}
		for i, keep := range []time.Duration{time.Minute, time.Second, time.Hour} {
			n, err := once(i, keep, add{1})
			same(t, []any{n, err}, []any{int64(1), nil})
			_, err = once(i, keep, add{2})
			matches(t, err, []error{ErrKeyReused, ErrRejected, raft.ErrNoEffect})
			time.Sleep(21 * time.Second)
		}
		time.Sleep(keyMargin)
		n, err := once(0, math.MaxInt64, add{2}) // Only the first call's time has counted.
		same(t, []any{n, err}, []any{int64(3), nil})
		time.Sleep(keyMargin + time.Minute)
		n, err = once(0, time.Minute, add{2}) // The longest time has not overflowed.
		same(t, []any{n, err}, []any{int64(3), nil})
	})
}

// A client repeats a call, just within the time of its key, on a server that is cut off.
func TestRepetitionCannotOutwaitItsKey(t *testing.T) {
	for outage, want := range map[time.Duration]error{4 * time.Minute: nil, 20 * time.Minute: context.DeadlineExceeded} {
		runCluster(t, bankMachine, 3, func(t *testing.T, c *cluster[bank]) {
			leader := c.leader(0)
			_, err := CallOnce(t.Context(), c.at(leader), "key", time.Minute, add{1})
			must(t, err)
			time.Sleep(59 * time.Second)
			c.network.Isolate(c.address(leader + 1))
			defer time.AfterFunc(outage, c.network.Heal).Stop()
			if _, err = CallOnce(t.Context(), c.at(leader+1), "key", time.Minute, add{1}); !errors.Is(err, want) {
				t.Errorf("after an outage of %v: got %v, want %v", outage, err, want)
			}
			same(t, c.read(leader).N, int64(1))
		})
	}
}

// A model checks the responses of the sessions. It records every call for ever.
type model struct {
	t *testing.T

	mu       sync.Mutex
	sent     []envelope
	next     map[string]uint64 // The next number of each session.
	first    map[envelope]string
	done     map[string]uint64
	lastUse  map[string]uint64
	index    uint64
	outcomes map[any]int
}

// draw repeats an earlier entry or begins a call, for a few busy sessions and many rare ones.
func (m *model) draw(rng *rand.Rand, _ int) []byte {
	m.mu.Lock()
	defer m.mu.Unlock()
	if n := len(m.sent); n > 0 && rng.IntN(3) == 0 {
		return bankMachine.entryOf(add{1}, m.sent[n-1-rng.IntN(min(n, []int{5, 500}[rng.IntN(2)]))])
	}
	from := fmt.Sprint(rng.IntN([]int{3, 3 * maxSessions}[rng.IntN(2)]))
	seq := m.next[from]
	m.next[from]++
	at := m.index + 10 - min(m.index, rng.Uint64N([]uint64{20, 500}[rng.IntN(2)]))
	m.sent = append(m.sent, envelope{From: from, Seq: seq, Done: seq - min(seq, rng.Uint64N(4)), At: at})
	return bankMachine.entryOf(add{1}, m.sent[len(m.sent)-1])
}

// judge checks a response when its entry is first applied on any server.
func (m *model) judge(l *raft.Log, response any, count int64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if l.Index <= m.index {
		return
	}
	m.index = l.Index
	var e entry
	must(m.t, bankMachine.decodeEntry(l.Data, &e))
	first, isRepeated := m.first[e.envelope]
	result, _ := response.(*outcome)
	isRight := false
	switch {
	case result != nil && isRepeated:
		isRight, response = result.Value == first, "repeated"
	case result != nil:
		m.first[e.envelope], m.done[e.From], m.lastUse[e.From] = result.Value, max(m.done[e.From], e.Done), l.Index
		isRight, response = e.At < l.Index && result.Value == fmt.Sprint(len(m.first)), "applied"
	case response == refusedAlreadyReturned:
		isRight = e.Seq < m.done[e.From]
	case response == refusedFromLongerHistory:
		isRight = e.At >= l.Index && !isRepeated
	case response == refusedMaybeEvicted:
		active := 0
		for _, last := range m.lastUse {
			if last > e.At {
				active++
			}
		}
		isRight = active > maxSessions
	}
	if m.outcomes[response]++; !isRight || count != int64(len(m.first)) {
		m.t.Errorf("entry %d, %s: %v with the count %d, after %d calls were applied", l.Index, l.Data, response, count, len(m.first))
	}
}

// A judgedFSM shows its responses to a model.
type judgedFSM struct {
	*fsm[bank]
	model *model
}

func (f judgedFSM) Apply(l *raft.Log) any {
	response := f.fsm.Apply(l)
	f.model.judge(l, response, f.published.Load().State.N)
	return response
}

// No call is applied twice, gets another result, or is refused without cause.
func TestSessionsAgainstModel(t *testing.T) {
	need.Slow(t)
	outcomes := map[any]int{}
	for seed := range uint64(*seeds) {
		m := &model{t: t, next: map[string]uint64{}, first: map[envelope]string{}, done: map[string]uint64{}, lastUse: map[string]uint64{}, outcomes: outcomes}
		rafttest.Simulate(t, rafttest.SimulateOptions{
			Seed: seed, Nodes: 3, Duration: time.Minute, Pace: 50 * time.Millisecond, Command: m.draw,
			NewFSM: func() raft.FSM { return judgedFSM{emptyFSM(bankMachine), m} },
		})
	}
	if t.Log(outcomes); len(outcomes) != 5 {
		t.Errorf("the simulations have not covered all five responses: %v", outcomes)
	}
}

// A counter equals the number of calls while leaders are killed, answers are lost, and snapshots
// replace logs. Clients of a surviving server see no error. Those of a killed server retry by key.
func TestLeaderKills(t *testing.T) {
	runCluster(t, bankMachine, 3, func(t *testing.T, c *cluster[bank]) {
		var snapshots, unsure atomic.Int64
		c.network.SetLatency(time.Millisecond, 10*time.Millisecond)
		c.network.Intercept(func(m rafttest.Message) error {
			if _, ok := m.Request.(*raft.InstallSnapshotRequest); ok {
				snapshots.Add(1)
			}
			return nil
		})
		w := &killWorld{cluster: c}
		var clients sync.WaitGroup
		for i := range 6 {
			clients.Go(func() { w.callUntilOver(i, &unsure) })
		}
		for range *kills {
			w.killLeader()
		}
		w.isOver.Store(true)
		clients.Wait()

		t.Logf("%d kills, %d calls, %d of them retried by key, %d snapshots sent", *kills, w.calls.Load(), unsure.Load(), snapshots.Load())
		for i := range 3 {
			same(t, c.read(i).N, w.calls.Load())
		}
		if snapshots.Load() == 0 || unsure.Load() == 0 {
			t.Error("the kills have caused no snapshots or no retries")
		}
	})
}

// A killWorld is the cluster of TestLeaderKills.
type killWorld struct {
	*cluster[bank]
	killed  sync.Map // The set of killed replicas.
	results sync.Map // The set of the calls' results.
	calls   atomic.Int64
	isOver  atomic.Bool

	mu         sync.Mutex
	doomed     int               // The server that is killed next.
	plainCalls [3]sync.WaitGroup // The running calls of Call on each server.
}

// callUntilOver uses Call on servers that survive the call, and CallOnce on the doomed server.
func (w *killWorld) callUntilOver(client int, unsure *atomic.Int64) {
	for ; !w.isOver.Load() && !w.t.Failed(); time.Sleep(rand.N(100 * time.Millisecond)) {
		key, i := fmt.Sprint(w.calls.Add(1)), client%3
		w.mu.Lock()
		isDoomed := w.doomed == i
		if !isDoomed {
			w.plainCalls[i].Add(1)
		}
		w.mu.Unlock()
		var n int64
		var err error
		if isDoomed {
			for ; ; i++ {
				r := w.at(i)
				n, err = CallOnce(w.t.Context(), r, key, time.Minute, add{1})
				if _, isKilled := w.killed.Load(r); err == nil || !isKilled {
					break
				}
				unsure.Add(1)
			}
		} else {
			n, err = Call(w.t.Context(), w.at(i), add{1})
			w.plainCalls[i].Done()
		}
		if _, isTaken := w.results.LoadOrStore(n, true); err != nil || isTaken {
			w.t.Errorf("a call on a surviving server got the result %d and the error %v", n, err)
		}
	}
}

// killLeader kills the leader after a follower has missed its last answers, and then restarts it.
func (w *killWorld) killLeader() {
	leader := w.leader(0)
	w.mu.Lock()
	w.doomed = leader
	w.mu.Unlock()
	w.plainCalls[leader].Wait()
	w.network.Cut(w.address(leader), w.address(leader+1+rand.IntN(2)))
	time.Sleep(rand.N(300 * time.Millisecond))
	w.killed.Store(w.at(leader), true)
	w.kill(leader)
	w.network.Heal()
	next := w.leader(leader + 1)
	time.Sleep(rand.N(300 * time.Millisecond))
	_ = w.at(next).Node.Snapshot().Error() // A snapshot may fail while the leader changes again.
	w.start(leader)
	w.read(leader)
}
