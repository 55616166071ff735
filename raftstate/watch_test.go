package raftstate

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/testing/rafttest"
)

// A board has rows for watchers, and leases that leave the time of their end.
type board struct {
	Ended Map[string, time.Time]
	Rows  Map[int64, int64]
}

// The row sumKey has the sum of the other rows, so that a mix of two states shows.
const sumKey = -1

type (
	setRow struct{ Key, Value int64 } // The value 0 deletes the row.
	hold   struct {
		Name    string
		For     time.Duration
		IsTimer bool // The command uses After in place of Lease.
	}
	end   struct{ Name string }
	letGo struct{ Name string }
	stall struct{ For time.Duration }
)

func (c setRow) Apply(s *board, tx *Tx) (uint64, error) {
	old, _ := s.Rows.Get(c.Key)
	sum, _ := s.Rows.Get(sumKey)
	if s.Rows.Set(sumKey, sum-old+c.Value); c.Value == 0 {
		s.Rows.Delete(c.Key)
	} else {
		s.Rows.Set(c.Key, c.Value)
	}
	return tx.Index, nil
}

func (c hold) Apply(_ *board, tx *Tx) (time.Time, error) {
	if c.IsTimer {
		tx.After(c.Name, c.For, end{c.Name})
	} else {
		tx.Lease(c.Name, c.For, end{c.Name})
	}
	return tx.Time, nil
}

func (c end) Apply(s *board, tx *Tx) (struct{}, error) {
	s.Ended.Set(c.Name, tx.Time)
	return struct{}{}, nil
}

func (c letGo) Apply(_ *board, tx *Tx) (struct{}, error) { tx.Cancel(c.Name); return struct{}{}, nil }

func (c stall) Apply(*board, *Tx) (struct{}, error) { time.Sleep(c.For); return struct{}{}, nil }

var boardMachine = New[board]("board", Commands{"put": setRow{}, "hold": hold{}, "end": end{}, "drop": letGo{}, "stall": stall{}})

func rowsOf(s *board) *Map[int64, int64] { return &s.Rows }

// A mirror is a watcher's view.
type mirror map[int64]int64

// apply checks that each change begins where the view is.
func (m mirror) apply(t *testing.T, u Update[board, int64, int64]) {
	for c := range u.Changes {
		if old, hasOld := m[c.Key]; old != c.Old || hasOld != c.HasOld || c.Old == c.New && c.HasOld == c.HasNew {
			t.Errorf("the view has %d (%t), and gets %+v", old, hasOld, c)
		}
		if m[c.Key] = c.New; !c.HasNew {
			delete(m, c.Key)
		}
	}
}

func TestWatchMergesTheChangesInItsRange(t *testing.T) {
	runCluster(t, boardMachine, 3, func(t *testing.T, c *cluster[board]) {
		mustCall(c, 0, setRow{1, 10})
		mustCall(c, 0, setRow{4, 40})
		var got [][]Change[int64, int64]
		var last uint64
		for u, err := range c.at(1).Watch(c.context(), rowsOf, Between[int64](1, 3)) {
			must(t, err)
			if got = append(got, slices.Collect(u.Changes)); len(got) == 2 {
				same(t, u.Index, last)
				break
			}
			for _, p := range []setRow{{1, 11}, {2, 20}, {2, 0}, {3, 30}, {1, 12}, {4, 41}} {
				last = mustCall(c, 1, p)
			}
			synctest.Wait()
		}
		same(t, got, [][]Change[int64, int64]{{{1, 0, 10, false, true}}, {{1, 10, 12, true, true}, {3, 0, 30, false, true}}})
		same(t, len(c.at(1).feeds.byOffset), 0)
	})
}

func TestWatchEnds(t *testing.T) {
	var outside Map[int64, int64]
	for name, tt := range map[string]struct {
		field func(*board) *Map[int64, int64]
		last  int64
		event func(c *cluster[board], leader, watched int)
		want  string
	}{
		"at its deadline":     {rowsOf, 1, func(*cluster[board], int, int) {}, context.DeadlineExceeded.Error()},
		"on a stopped server": {rowsOf, 1, func(c *cluster[board], _, i int) { c.kill(i) }, raft.ErrRaftShutdown.Error()},
		"on a removed server": {rowsOf, 1, func(c *cluster[board], leader, i int) {
			must(c.t, c.at(leader).Node.RemoveServer(c.at(i).Node.Status().ID, 0, 0).Error())
		}, raft.ErrRemoved.Error()},
		"on a diverged server": {rowsOf, 1, func(c *cluster[board], leader, i int) {
			v := *c.at(i).fsm.published.Load()
			v.State.Ended.Set("wrong", time.Time{})
			c.at(i).fsm.published.Store(&v)
			_, err := c.at(leader).Node.CompareStates(c.context())
			must(c.t, err)
		}, raft.ErrDiverged.Error()},
		"for an empty range":        {rowsOf, -1, nil, "is above its last"},
		"for a Map that is outside": {func(*board) *Map[int64, int64] { return &outside }, 1, nil, "inside the state"},
		"for no Map":                {func(*board) *Map[int64, int64] { return nil }, 1, nil, "inside the state"},
	} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, boardMachine, 3, func(t *testing.T, c *cluster[board]) {
				leader := c.leader(0)
				mustCall(c, leader+1, setRow{1, 1})
				var last error
				for _, last = range c.at(leader+1).Watch(c.context(), tt.field, Between(0, tt.last)) {
					if last == nil {
						tt.event(c, leader, leader+1)
					}
				}
				mentions(t, last, tt.want)
			})
		})
	}
}

func TestWatchEndsWithoutALeader(t *testing.T) {
	for name, offset := range map[string]int{"on the leader": 0, "on a follower": 1} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, boardMachine, 3, func(t *testing.T, c *cluster[board]) {
				cut := c.leader(0) + offset
				other := c.endOfWatch(cut+1, rowsOf)
				for range 2 { // The second watch begins on a server that is cut off already.
					ended := c.endOfWatch(cut, rowsOf)
					time.Sleep(time.Second)
					c.network.Isolate(c.address(cut))
					began := time.Now()
					matches(t, <-ended, []error{ErrCutOff})
					if took := time.Since(began); took > 10*time.Second {
						t.Errorf("the watch has ended after %v", took)
					}
				}
				time.Sleep(time.Minute)
				same(t, len(other), 0)
			})
		})
	}
}

// The follower goes on hearing heartbeats, but gets no entries.
func TestWatchEndsOnAFollowerThatCannotFollow(t *testing.T) {
	for _, condition := range []string{"disk_fails", "cannot_forward"} {
		runCluster(t, boardMachine, 3, func(t *testing.T, c *cluster[board]) {
			disk := rafttest.NewMemDisk(1)
			follower := (c.leader(0) + 1) % 3
			c.kill(follower)
			c.servers.Stores[follower].Log, c.servers.Stores[follower].Stable = disk.LogStore(), disk.StableStore()
			c.start(follower)
			leader := c.leader(follower)
			ended := c.endOfWatch(follower, rowsOf)
			if time.Sleep(time.Minute); condition == "disk_fails" {
				disk.Fail(syscall.ENOSPC)
			} else {
				c.network.Cut(c.address(follower), c.address(leader))
			}
			mustCall(c, leader, setRow{1, 1})
			err := <-ended
			matches(t, err, []error{ErrCutOff})
			mentions(t, err, condition)
		})
	}
}

// Only the leader sees that its entries don't arrive.
func TestWatchEndsOnAFollowerThatGetsOnlyHeartbeats(t *testing.T) {
	runCluster(t, boardMachine, 3, func(t *testing.T, c *cluster[board]) {
		leader := c.leader(0)
		follower := (leader + 1) % 3
		ended := c.endOfWatch(follower, rowsOf)
		time.Sleep(time.Minute)
		c.network.Intercept(func(m rafttest.Message) error {
			if r, ok := m.Request.(*raft.AppendEntriesRequest); ok && len(r.Entries) > 0 && m.To == c.address(follower) {
				return errors.New("the packet is too large")
			}
			return nil
		})
		mustCall(c, leader, setRow{1, 1})
		err := <-ended
		matches(t, err, []error{ErrCutOff})
		mentions(t, err, "no_entries")

		c.network.Intercept(nil)
		c.read(follower)
		ended = c.endOfWatch(follower, rowsOf)
		time.Sleep(time.Minute)
		same(t, len(ended), 0)
	})
}

func TestWatchOutlastsASlowElection(t *testing.T) {
	runCluster(t, boardMachine, 3, func(t *testing.T, c *cluster[board]) {
		c.timeout = 5 * time.Second
		for i := range 3 {
			c.restart(i)
		}
		ended := c.endOfWatch(0, rowsOf)
		time.Sleep(time.Minute)
		same(t, len(ended), 0)
	})
}

// endOfWatch watches a Map of server i, and sends the error with which that ends.
func (c *cluster[S]) endOfWatch(i int, field func(*S) *Map[int64, int64]) <-chan error {
	ended, ctx := make(chan error, 1), c.context()
	go func() {
		for _, err := range c.at(i).Watch(ctx, field, Range[int64]{}) {
			if err != nil {
				ended <- err
			}
		}
	}()
	return ended
}

type (
	tables struct {
		Rows [2]Map[int64, int64]
		Live uint8
	}
	switchTo struct{ Live uint8 }
)

func (c switchTo) Apply(s *tables, _ *Tx) (struct{}, error) { s.Live = c.Live; return struct{}{}, nil }

func TestWatchFailsIfItsFunctionPicksAnotherMap(t *testing.T) {
	var picks [2]func(*tables) *Map[int64, int64] // They share their code, and differ only in a variable.
	for i := range uint8(2) {
		picks[i] = func(s *tables) *Map[int64, int64] { return &s.Rows[i*s.Live] }
	}
	first, live := picks[0], picks[1]
	runCluster(t, New[tables]("tables", Commands{"switch": switchTo{}}), 1, func(t *testing.T, c *cluster[tables]) {
		steady := c.endOfWatch(0, first)
		for _, other := range []uint8{1, 2} { // With 2 the function panics.
			mustCall(c, 0, switchTo{0})
			running := c.endOfWatch(0, live)
			synctest.Sleep(time.Second)
			same(t, len(running), 0)
			mustCall(c, 0, switchTo{other})
			same(t, <-running, errOtherMap)
			same(t, <-c.endOfWatch(0, live), errOtherMap)
		}
		same(t, len(steady), 0)
	})
}

func TestFollowersLearnOfALoneCommitAtOnce(t *testing.T) {
	runCluster(t, boardMachine, 3, func(t *testing.T, c *cluster[board]) {
		c.network.SetLatency(time.Millisecond, time.Millisecond)
		time.Sleep(5 * time.Second)
		leader := c.leader(0)
		for caller := range 2 {
			time.Sleep(time.Second)
			index := mustCall(c, leader+caller, setRow{1, 1})
			synctest.Sleep(time.Millisecond) // That is the way to a follower.
			same(t, c.at(leader+2).Node.AppliedIndex(), index)

			// Each write takes a request and an answer for each follower. A forwarded one also
			// takes two for the command, and two for the notice to its caller.
			const writes = 500
			before := c.network.Counts().Sent
			for range writes {
				mustCall(c, leader+caller, setRow{1, 1})
			}
			if sent, want := int(c.network.Counts().Sent-before), writes*(4+4*caller); sent > want+writes/2 {
				t.Errorf("%d writes back to back have taken %d messages, want about %d", writes, sent, want)
			}
		}
	})
}

func TestFeedWakesOnlyTheWatchersOfChangedKeys(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	f := newFeed[Map[int64, int64], int64, int64](codecFor[Map[int64, int64]](), 0)
	var rows Map[int64, int64]
	advance := func(number uint64) { f.advance(&view[Map[int64, int64]]{State: rows, number: number}, number+1) }
	var watchers []*watcher[int64, int64]
	advance(0)
	for view := uint64(1); view < 500; view++ {
		first := rng.Int64N(200) - 20
		keys := []Range[int64]{{}, From(first), Key(first), Between(first, first+rng.Int64N(64))}[min(rng.IntN(20), 3)].keys
		watchers = append(watchers, &watcher[int64, int64]{keys: keys, wake: make(chan struct{}, 1)})
		f.add(watchers[len(watchers)-1])
		if i := rng.IntN(3 * len(watchers)); i < len(watchers) {
			f.remove(watchers[i])
			watchers = slices.Delete(watchers, i, i+1)
		}
		changed := []int64{rng.Int64N(260) - 30, rng.Int64N(260) - 30}
		for _, key := range changed {
			rows.Set(key, int64(view))
		}
		advance(view)
		for _, w := range watchers {
			isHit := slices.ContainsFunc(changed, w.keys.Has)
			if same(t, len(w.wake) > 0, isHit); isHit {
				<-w.wake
				f.take(w)
			}
		}
	}
}

// Clients write, renew and watch through crashes, outages, transfers, snapshots and restores. Each
// view is a state that the Map has had, no renewed lease ends, and a silent one does.
func TestWatchersAndLeasesUnderFaults(t *testing.T) {
	const ttl = 3 * time.Second
	for seed := range uint64(need.Size(3, 30)) {
		runCluster(t, boardMachine, 3, func(t *testing.T, c *cluster[board]) {
			c.network.SetLatency(time.Millisecond, 5*time.Millisecond)
			working, stopWork := context.WithCancel(t.Context())
			watching, stopWatch := context.WithCancel(t.Context())
			var workers, watchers sync.WaitGroup
			mirrors := make([]mirror, 3)
			for i := range 3 {
				workers.Go(func() { writeRows(working, c, rand.New(rand.NewPCG(seed, uint64(i)))) })
				workers.Go(func() { renewLease(working, c, hold{Name: fmt.Sprint(i), For: ttl}) })
				watchers.Go(func() { mirrors[i] = followRows(watching, c, i, time.Duration(i)*200*time.Millisecond) })
			}
			rng := rand.New(rand.NewPCG(seed, 9))
			for range 12 {
				time.Sleep(time.Duration(rng.Int64N(int64(2 * ttl))))
				disturb(c, rng)
			}
			began := mustCall(c, 0, hold{Name: "silent", For: ttl})
			time.Sleep(2 * ttl)
			stopWork()
			workers.Wait()
			time.Sleep(time.Second)
			s := c.read(0)
			stopWatch()
			watchers.Wait()
			if ended, _ := s.Ended.Get("silent"); s.Ended.Len() != 1 || ended.Before(began.Add(ttl)) {
				t.Errorf("seed %d: these leases have ended: %v", seed, s.Ended)
			}
			for _, m := range mirrors {
				same(t, map[int64]int64(m), maps.Collect(s.Rows.All()))
			}
		})
	}
}

func writeRows(ctx context.Context, c *cluster[board], rng *rand.Rand) {
	for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
		_, _ = Call(ctx, c.at(rng.IntN(3)), setRow{rng.Int64N(200), rng.Int64N(5)})
	}
}

// renewLease renews three times in each period, and tries the next server after a failure.
func renewLease(ctx context.Context, c *cluster[board], lease hold) {
	for i := 0; ctx.Err() == nil; i++ {
		time.Sleep(10 * time.Millisecond)
		attempt, cancel := context.WithTimeout(ctx, lease.For/6)
		if _, err := Call(attempt, c.at(i), lease); err == nil {
			time.Sleep(lease.For / 3)
		}
		cancel()
	}
}

// followRows watches one server, across its restarts, and returns the last view.
func followRows(ctx context.Context, c *cluster[board], i int, delay time.Duration) (m mirror) {
	for reached := uint64(0); ctx.Err() == nil; time.Sleep(time.Millisecond) {
		m = mirror{}
		for u, err := range c.at(i).Watch(ctx, rowsOf, Range[int64]{}) {
			if err != nil {
				if ctx.Err() == nil && !errors.Is(err, raft.ErrRaftShutdown) && !errors.Is(err, ErrCutOff) {
					c.t.Errorf("the watch has ended with %v", err)
				}
				break
			}
			m.apply(c.t, u)
			same(c.t, maps.Collect(u.State().Rows.All()), map[int64]int64(m))
			var sum int64
			for _, value := range m {
				sum += value
			}
			if sum != 2*m[sumKey] || u.Index < reached {
				c.t.Errorf("after the index %d, the view at %d is %v", reached, u.Index, m)
			}
			reached = u.Index
			time.Sleep(delay)
		}
	}
	return m
}

func disturb(c *cluster[board], rng *rand.Rand) {
	lead := c.leader(0)
	switch rng.IntN(6) {
	case 0:
		c.restart(lead)
	case 1:
		c.outage(time.Duration(rng.Int64N(int64(10 * time.Second))))
	case 2:
		c.network.Isolate(c.address(lead))
		time.Sleep(5 * time.Second)
		c.network.Heal()
	case 3:
		_ = c.at(lead).Node.LeadershipTransfer().Error()
	case 4:
		for i := range 3 {
			_ = c.at(i).Node.Snapshot().Error()
			c.kill(i)
		}
		time.Sleep(5 * time.Second)
		for i := range 3 {
			c.start(i)
		}
	case 5:
		backup := c.at(lead).fsm.snapshot()
		time.Sleep(time.Second)
		_ = c.restore(lead, backup)
	}
}

// outage leaves no server a quorum for a while, and returns when there is a leader again.
func (c *cluster[S]) outage(d time.Duration) {
	for i := range c.replicas {
		c.network.Isolate(c.address(i))
	}
	time.Sleep(d)
	c.network.Heal()
	c.leader(0)
}
