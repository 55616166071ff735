package raft

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"
	"weak"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft/internal/handoff"
	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/internal/snapdir"
	"github.com/hashicorp/raft/internal/testkit/race"
)

// This file tests what a node reports: its status and statistics, the conditions of its peers, and
// the events for observers.

// The statistic fsm_pending counts the committed, durable entries that the FSM has not been given
// yet.
func TestStatsPending(t *testing.T) {
	s := newStage(t)
	s.do([]string{"cluster", "1"})
	r := s.node("n1").raft
	r.log.reset(entryID{5, 1})
	r.log.append(parseEntries(t, "6@1 7@1 8@1 9@1 10@1"))
	for _, tt := range []struct {
		applying, commit, durable uint64
		want                      string
	}{{5, 8, 10, "3"}, {5, 8, 7, "2"}, {8, 8, 10, "0"}, {8, 8, 7, "0"}} {
		r.fsmWork.applying, r.commit, r.log.durable = tt.applying, tt.commit, tt.durable
		r.publish()
		if got := r.api.Stats()["fsm_pending"]; got != tt.want {
			t.Errorf("%+v: fsm_pending is %s", tt, got)
		}
	}
}

// The statistic durable_index is updated even if nothing else has changed.
func TestStatsFollowTheDisk(t *testing.T) {
	s := newStage(t)
	s.do([]string{"cluster", "1"})
	r := s.node("n1").raft
	r.log.reset(entryID{5, 1})
	r.log.append(parseEntries(t, "6@1 7@1"))
	for _, want := range []string{"5", "6", "7"} {
		if r.publish(); r.api.Stats()["durable_index"] != want {
			t.Errorf("durable_index is %s, want %s", r.api.Stats()["durable_index"], want)
		}
		r.log.durable++
	}
}

// Publishing a peer's status, which changes with every answer, allocates no memory.
func TestPublishPeers(t *testing.T) {
	s := newStage(t)
	s.do([]string{"cluster", "3"})
	s.do([]string{"lead", "n1"})
	r := s.node("n1").raft
	p := r.leadership.members.peers[0]
	allocs := testing.AllocsPerRun(100, func() {
		p.contact.at = p.contact.at.Add(time.Millisecond)
		p.contact.roundTrip++
		r.publish()
	})
	if got := r.api.Status().Members[1].Replication.RoundTrip.Duration; allocs > 0 || got != p.contact.roundTrip || got == 0 {
		t.Errorf("%v allocations; the round trip is %v, published %v", allocs, p.contact.roundTrip, got)
	}
}

// Gauges are emitted every ten seconds. A hung log store blocks only one worker, and the other
// gauges are still emitted.
func TestGaugesHang(t *testing.T) {
	r := staged(t, "cluster 3").node("n1").raft
	s := r.gauges.dueAt.Add(-gaugeInterval)
	var workers []func()
	r.spawn = func(f func()) { workers = append(workers, f) }
	pass := func(d time.Duration, want int) {
		t.Helper()
		s = s.Add(d)
		r.beginStep(s)
		r.gauges.emitIfDue()
		if len(workers) != want {
			t.Errorf("%d workers, want %d", len(workers), want)
		}
	}
	pass(gaugeInterval-1, 0)
	pass(1, 2)
	workers[0]()
	// The worker that reads the store has not returned, so only the other one starts.
	pass(gaugeInterval, 3)
	pass(gaugeInterval, 3) // Neither worker has returned, so none starts.
	workers[1]()
	workers[2]()
	pass(gaugeInterval, 5)
}

// Gauges are reset to zero when their follower is removed, the leader steps down or the server
// stops, so that stale values raise no alarms.
func TestGaugesEnd(t *testing.T) {
	var w gaugeWorkers
	behind := &Replication{Behind: 500, LastContact: Duration{time.Minute}}
	shown := map[string]float32{}
	emit := func(st Status) {
		for _, g := range w.values(st) {
			name := strings.Join(g.name, ".")
			for _, l := range g.labels {
				name += " " + l.Value
			}
			shown[name] = g.value
		}
	}
	expect := func(when string, want map[string]float32) {
		t.Helper()
		for name, value := range want {
			if got, ok := shown[name]; !ok || got != value {
				t.Errorf("%s: %s is %v, want %v", when, name, got, value)
			}
		}
	}
	unheard := &Replication{LastContact: Duration{time.Second}}
	emit(Status{Role: RoleLeader, Members: []Member{{ID: "a"}, {ID: "d", Replication: unheard}}})
	if _, ok := shown["raft.replication.behind d"]; ok {
		t.Error("the gauge of a follower's lag was emitted before the follower had answered")
	}
	emit(Status{Role: RoleLeader, Members: []Member{{ID: "a"}, {ID: "b", Replication: behind}, {ID: "c", Replication: behind}}})
	expect("all there", map[string]float32{"raft.replication.behind b": 500, "raft.replication.lastContact c": 60000, "raft.peers": 3})
	emit(Status{Role: RoleLeader, Members: []Member{{ID: "a"}, {ID: "c", Replication: behind}}})
	expect("b is removed", map[string]float32{"raft.replication.behind b": 0, "raft.replication.lastContact b": 0, "raft.replication.behind c": 500, "raft.peers": 2})
	emit(Status{Role: RoleFollower, Members: []Member{{ID: "a"}, {ID: "c"}}, LastIndex: 9, WriteAge: Duration{time.Minute}})
	expect("a leads no more", map[string]float32{"raft.replication.behind c": 0, "raft.store.behind": 9, "raft.store.writeAge": 60000})
	emit(Status{Role: RoleStopped, LastIndex: 9, WriteAge: Duration{time.Minute}})
	expect("a has stopped", map[string]float32{"raft.store.behind": 0, "raft.store.writeAge": 0})
}

// LastContact is correct by the current wall clock, even if the clock was wrong at the first
// contact.
func TestLastContactAfterTheClockWasSet(t *testing.T) {
	s := newStage(t)
	s.do([]string{"cluster", "1"})
	r := s.node("n1").raft
	first := time.Now()
	// This sets the wall clock reading back by an hour, and keeps the monotonic one.
	*(*uint64)(unsafe.Pointer(&first)) -= 3600 << 30
	if wall := time.Now().Round(0).Sub(first.Round(0)); wall < time.Hour || time.Since(first) > time.Hour {
		t.Skipf("package time has changed: %v", first)
	}
	r.contact = contactTime{}
	r.contact.set(first)
	r.contact.set(time.Now())
	if ago := time.Now().Round(0).Sub(r.api.LastContact().Round(0)); ago > time.Hour/2 {
		t.Errorf("by the wall clock the last contact was %v ago, want just now", ago)
	}
}

// An idle node frees its cached entries and their array, and still handles new entries afterwards.
func TestIdleNodeForgetsEntries(t *testing.T) {
	s := newStage(t)
	s.do([]string{"cluster", "3"})
	s.do([]string{"lead", "n1"})
	n := s.node("n1")
	write := func() {
		n.apply("x")
		s.run(nil)
	}
	write()
	pass := func() {
		s.now = s.now.Add(gaugeInterval)
		n.raft.beginStep(s.now)
		n.raft.handleDeadlines()
	}
	pass()
	if write(); len(n.raft.log.tail) == 0 {
		t.Error("a node that is in use caches no entries")
	}
	pass()
	if len(n.raft.log.tail) == 0 {
		t.Error("the cache was emptied although there were new entries")
	}
	pass()
	if l := n.raft.log; cap(l.tail) > 0 || l.tailBytes > 0 {
		t.Errorf("%d entries are kept, in room for %d", len(l.tail), cap(l.tail))
	}
	before := n.raft.commit
	if write(); n.raft.commit != before+1 || s.node("n2").raft.log.last != n.raft.log.last {
		t.Errorf("commit %d, want %d", n.raft.commit, before+1)
	}
}

// Readers keep getting their cached view while same holds, so same must see a change of each index.
func TestViewsDifferInEachIndex(t *testing.T) {
	for name, changed := range map[string]status{
		"last":             {last: entryID{1, 1}},
		"durable":          {durable: 1},
		"commit":           {commit: 1},
		"confirmed commit": {confirmedCommit: 1},
		"leader's commit":  {told: 1},
		"visible last":     {visible: visibleIndexes{last: entryID{1, 1}}},
		"visible commit":   {visible: visibleIndexes{commitIndex: 1}},
		"snapshot":         {snap: entryID{1, 1}},
		"configuration":    {latest: configEntry{index: 1}},
	} {
		if equal := changed; !changed.same(&equal) {
			t.Errorf("%s: a view differs from its copy", name)
		}
		if changed.same(&status{}) {
			t.Errorf("%s: the change goes unnoticed", name)
		}
	}
}

// The leader's log ends at 1000. "heartbeat at 5" returns the conditions of a peer whose log ends
// at 5.
func TestPeerHealthRules(t *testing.T) {
	checkRules(t, func(in *stepInputs) phrases {
		p, log := &peer{contact: peerContact{hasAnswered: true}}, &raftLog{last: entryID{1000, 1}}
		return phrases{
			"heartbeat at _": func(last uint64) health.Conditions {
				p.progress.Match = last
				p.health.hearHeartbeat(&AppendEntriesResponse{LastLog: last}, in.now, false)
				p.health.judge(in, &p.progress, &p.install, log, 0)
				return p.conditions()
			},
			"acknowledge with a full disk": func() health.Conditions { p.health.hearFullDisk(DiskFull); return p.conditions() },
			"fail":                         func() { p.health.fail(in.now, in.conf()) },
			"run out of space":             func() { p.install.fail(in.now, 0, true) },
			"come back":                    func() { p.health.answersAgain(in.now, in.conf()) },
			"take entries":                 p.health.clearFailures,
			"compact to _":                 func(index uint64) { log.lastCompacted.index = index; p.progress.Install() },
			"queue a snapshot":             func() { p.install.begin(&outgoingSnapshot{sent: in.now}) },
			"send _ bytes": func(count int64) {
				p.install.outgoing.data.Store(&outgoingData{Counter: snapdir.NewCounter(nil)})
				p.install.outgoing.data.Load().SetCount(count)
			},
			"restore":   func() { p.install.hearHeartbeat(&AppendEntriesResponse{Capabilities: Restores}) },
			"uncertain": func() bool { return p.isHealthUncertain(in.now) },
		}
	}, []rule{
		{"a lack of progress alone is only lag", "heartbeat at 5 = none; wait 1h; heartbeat at 5 = catching_up; heartbeat at 1000 = none"},
		{"a peer takes no entries ten seconds after its first failure",
			"fail; wait 9s; fail; heartbeat at 5 = none; wait 1s; heartbeat at 5 = no_entries"},
		{"a peer that needs no entries does not fail", "fail; wait 10s; heartbeat at 1000 = none"},
		{"failures during an absence do not count", "fail; wait 10s; come back; heartbeat at 5 = none"},
		{"failures that keep making a peer absent count, until it takes entries",
			`fail; come back; heartbeat at 5 = none; fail; wait 10s; come back; heartbeat at 5 = no_entries, catching_up;
			take entries; heartbeat at 5 = catching_up`},
		{"a restore excuses failures", "fail; wait 10s; restore; heartbeat at 5 = none"},
		{"so does a transfer that waits for its turn", "fail; wait 10s; queue a snapshot; heartbeat at 5 = none"},
		{"so does a transfer while it advances",
			"fail; queue a snapshot; wait 10s; send 9 bytes; heartbeat at 5 = none; wait 10s; heartbeat at 5 = no_entries, catching_up"},
		{"the first bytes of a transfer prove nothing", "fail; wait 10s; queue a snapshot; send 9 bytes; heartbeat at 5 = no_entries"},
		{"a snapshot is too large once it keeps failing for space",
			`compact to 100; run out of space; fail; heartbeat at 5 = none; wait 10s;
			heartbeat at 5 = snapshot_too_large, no_entries, catching_up`},
		{"a disk is full until a heartbeat says otherwise", "acknowledge with a full disk = disk_full; heartbeat at 1000 = none"},
		{"a peer loops if it needs another snapshot after the first, until it has caught up",
			`compact to 100; heartbeat at 5; wait 5s; heartbeat at 5 = catching_up; compact to 200; heartbeat at 5 = catching_up;
			heartbeat at 100 = snapshot_loop, catching_up; heartbeat at 1000 = none`},
		{"a snapshot that has sufficed is no loop",
			"compact to 100; heartbeat at 5; wait 5s; heartbeat at 5; heartbeat at 100 = catching_up"},
		{"a long absence explains the second snapshot",
			"compact to 100; heartbeat at 5; wait 5s; heartbeat at 5; wait 5s; come back; compact to 200; heartbeat at 100 = catching_up"},
		{"a failing peer is in doubt until it takes entries",
			"uncertain = false; fail; wait 1h; uncertain = true; take entries; uncertain = false"},
		{"a peer that is back is in doubt for ten seconds", "come back; wait 9s; uncertain = true; wait 1s; uncertain = false"},
		{"a peer that gets a snapshot owes no acknowledgement", "fail; queue a snapshot; uncertain = false"},
	})
}

// number returns an observation whose data is the number i.
func number(i int) Observation { return Observation{Data: i} }

// drain returns the values that are buffered in a channel.
func drain[T any](ch <-chan T) (got []T) {
	for {
		select {
		case v := <-ch:
			got = append(got, v)
		default:
			return got
		}
	}
}

func numbers(observations []Observation) (got []int) {
	for _, o := range observations {
		got = append(got, o.Data.(int))
	}
	return got
}

func count1to(n int) (got []int) {
	for i := 1; i <= n; i++ {
		got = append(got, i)
	}
	return got
}

// LeaderCh delivers only the newest change, and NotifyCh delivers every change in order, however
// late they are read.
func TestNotifierLeadership(t *testing.T) {
	for _, room := range []int{0, 1, 10} {
		synctest.Test(t, func(t *testing.T) {
			notify := make(chan bool, room)
			n := newNotifier(notify)
			defer n.Stop()
			for _, leads := range []bool{true, false, true} {
				n.Leadership(leads)
			}
			if got := drain(n.LeaderCh()); !slices.Equal(got, []bool{true}) {
				t.Errorf("room %d: LeaderCh has %v", room, got)
			}
			var got []bool
			for range 3 {
				time.Sleep(time.Hour)
				got = append(got, <-notify)
			}
			if !slices.Equal(got, []bool{true, false, true}) {
				t.Errorf("room %d: NotifyCh has %v", room, got)
			}
			synctest.Wait()
			n.Leadership(false)
			if got := drain(n.LeaderCh()); !slices.Equal(got, []bool{false}) {
				t.Errorf("room %d: LeaderCh has %v", room, got)
			}
			if v := <-notify; v {
				t.Errorf("room %d: NotifyCh has true", room)
			}
		})
	}
}

// If NotifyCh has room, a change is in the channel by the time that notifier.Leadership returns.
func TestNotifierDeliversAtOnce(t *testing.T) {
	notify := make(chan bool, 2)
	n := newNotifier(notify)
	n.Leadership(true)
	n.Leadership(false)
	if got := drain(notify); !slices.Equal(got, []bool{true, false}) {
		t.Errorf("NotifyCh has %v", got)
	}
}

// A service closes its unread channels at Done, while the node is still failing the calls of its
// clients. A send that panics then ends the process.
func TestServiceClosesItsChannelsAtDone(t *testing.T) {
	race.Skip(t) // such a close races with the last send
	for name, cause := range map[string]error{"Shutdown": nil, "failure": errors.New("broken disk")} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				changes, observations := make(chan bool), make(chan Observation)
				conf, store := DefaultConfig(), NewInmemStore()
				conf.LocalID, conf.Logger, conf.NotifyCh = "a", hclog.NewNullLogger(), changes
				_, trans := NewInmemTransport("a")
				n, err := newNode(conf, &journal{}, store, store, NewInmemSnapshotStore(), trans)
				must(t, err)
				r, observer := n.api, NewObserver(observations, true, nil)
				r.RegisterObserver(observer)
				n.start()
				must(t, r.BootstrapCluster(Configuration{Servers: []Server{{ID: "a", Address: "a"}}}).Error())
				<-r.LeaderCh()
				synctest.Wait()

				// Like a long queue of calls, this reply holds the node up after Done.
				isHeld, released := make(chan struct{}), make(chan struct{})
				n.mu.Lock()
				n.writer.inFlightBatch = &batch{replies: []pendingReply{{f: func(error) {
					close(isHeld)
					<-released
				}}}}
				n.mu.Unlock()
				n.stopFor(cause)
				<-r.Done()
				<-isHeld
				close(changes)
				close(observations)
				if synctest.Wait(); observer.GetNumDropped() == 0 {
					t.Error("no observation has met the closed channel")
				}
				close(released)
				must(t, r.Shutdown().Error())
			})
		})
	}
}

func TestNotifierWithoutListeners(t *testing.T) {
	n := newNotifier(nil)
	n.Leadership(true)
	n.Observe(number(1))
	n.Deregister(NewObserver(nil, false, nil))
	n.Stop()
	n.Leadership(false)
}

func TestNotifierObservers(t *testing.T) {
	even := func(o *Observation) bool { return o.Data.(int)%2 == 0 }
	for _, tt := range []struct {
		name              string
		room              int
		blocking          bool
		filter            FilterFn
		late              bool // If set, the channel is read only after the last observation.
		want              []int
		observed, dropped uint64
	}{
		{"non-blocking", 4, false, nil, true, []int{1, 2, 3, 4}, 4, 2},
		{"non-blocking filter", 2, false, even, true, []int{2, 4}, 2, 1},
		{"blocking", 1, true, nil, true, count1to(6), 6, 0},
		{"blocking filter", 0, true, even, true, []int{2, 4, 6}, 3, 0},
		{"blocking, read at once", 0, true, nil, false, count1to(6), 6, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			ch := make(chan Observation, tt.room)
			or := NewObserver(ch, tt.blocking, tt.filter)
			n := newNotifier(nil)
			n.register(or)
			n.register(or) // Registering an observer twice has no further effect.
			var got []Observation
			read := func() {
				for {
					synctest.Wait()
					more := drain(ch)
					if got = append(got, more...); len(more) == 0 {
						return
					}
				}
			}
			for i := 1; i <= 6; i++ {
				n.Observe(number(i))
				if !tt.late {
					read()
				}
			}
			read()
			if !slices.Equal(numbers(got), tt.want) {
				t.Errorf("%s: got %v, want %v", tt.name, numbers(got), tt.want)
			}
			if or.GetNumObserved() != tt.observed || or.GetNumDropped() != tt.dropped {
				t.Errorf("%s: observed %d, dropped %d, want %d, %d", tt.name,
					or.GetNumObserved(), or.GetNumDropped(), tt.observed, tt.dropped)
			}
			n.Stop()
		})
	}
}

// An observer that has a filter function but no channel still has its filter called for every
// observation.
func TestNotifierFilterOnly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var seen []int
		or := NewObserver(nil, true, func(o *Observation) bool {
			seen = append(seen, o.Data.(int))
			return true
		})
		n := newNotifier(nil)
		n.register(or)
		for i := 1; i <= 3; i++ {
			n.Observe(number(i))
		}
		n.Stop()
		if !slices.Equal(seen, count1to(3)) {
			t.Errorf("filter saw %v", seen)
		}
		if or.GetNumObserved() != 0 || or.GetNumDropped() != 0 {
			t.Errorf("observed %d, dropped %d", or.GetNumObserved(), or.GetNumDropped())
		}
	})
}

// An observer whose channel is never read has a bounded queue, and its dropped observations are
// counted. It delays neither the node nor other observers.
func TestNotifierStuckObserver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		stuck := NewObserver(make(chan Observation), true, nil)
		never := make(chan struct{})
		inFilter := NewObserver(nil, false, func(*Observation) bool { <-never; return false })
		ch := make(chan Observation, 2*handoff.MaxQueued)
		healthy := NewObserver(ch, false, nil)
		n := newNotifier(nil)
		for _, or := range []*Observer{stuck, inFilter, healthy} {
			n.register(or)
		}
		const extra = 10
		for i := 1; i <= handoff.MaxQueued+extra; i++ {
			n.Observe(number(i))
			synctest.Wait()
		}
		if got := numbers(drain(ch)); !slices.Equal(got, count1to(handoff.MaxQueued+extra)) {
			t.Errorf("the healthy observer got %d", len(got))
		}
		// One observation is neither queued nor dropped, because the stuck observer's goroutine is
		// blocked sending it.
		if got := stuck.GetNumDropped(); got != extra-1 {
			t.Errorf("dropped %d, want %d", got, extra-1)
		}
		close(never)
		n.Stop()
	})
}

// deregister returns immediately, and nothing is sent to the observer afterwards, because the
// caller may then close the observer's channel and a send would panic.
func TestNotifierDeregister(t *testing.T) {
	for _, tt := range []struct {
		name     string
		blocking bool
		inFilter bool
	}{
		{"waits for room", true, false},
		{"in its filter", false, true},
		{"in its filter, would wait for room", true, true},
	} {
		synctest.Test(t, func(t *testing.T) {
			var filter FilterFn
			leave, filtered := make(chan struct{}), 0
			if tt.inFilter {
				filter = func(*Observation) bool { filtered++; <-leave; return true }
			}
			ch := make(chan Observation)
			or := NewObserver(ch, tt.blocking, filter)
			n := newNotifier(nil)
			n.register(or)
			n.Observe(number(1))
			n.Observe(number(2))
			synctest.Wait()
			n.register(or) // Registering an observer twice has no further effect.
			start := time.Now()
			n.Deregister(or)
			n.Deregister(or)
			close(ch)
			if d := time.Since(start); d != 0 {
				t.Errorf("%s: deregister took %v", tt.name, d)
			}
			close(leave)
			n.Observe(number(3))
			synctest.Wait()
			if got := or.GetNumObserved(); got != 0 || filtered > 1 {
				t.Errorf("%s: observed %d, filtered %d", tt.name, got, filtered)
			}
		})
	}
}

// An observer may deregister itself from within its own filter.
func TestNotifierDeregisterFromFilter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNotifier(nil)
		ch := make(chan Observation, 1)
		var or *Observer
		or = NewObserver(ch, false, func(*Observation) bool {
			n.Deregister(or)
			return true
		})
		n.register(or)
		n.Observe(number(1))
		synctest.Wait()
		if got := drain(ch); len(got) != 0 {
			t.Errorf("a deregistered observer got %v", got)
		}
	})
}

// When the notifier stops, it still delivers pending observations if the observer's channel has
// room. It sends nothing afterwards. The synctest bubble checks that all goroutines end.
func TestNotifierStop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		notify := make(chan bool)
		n := newNotifier(notify)
		roomy := make(chan Observation, 10)
		withRoom := NewObserver(roomy, true, func(*Observation) bool { return true })
		stuck := NewObserver(make(chan Observation), true, nil)
		n.register(withRoom)
		n.register(stuck)
		for i := 1; i <= 5; i++ {
			n.Leadership(i%2 == 1)
			n.Observe(number(i))
		}
		synctest.Wait()
		start := time.Now()
		n.Stop()
		close(notify)
		if got := numbers(drain(roomy)); !slices.Equal(got, count1to(5)) {
			t.Errorf("the observer with room got %v, want 1 to 5", got)
		}
		if d := time.Since(start); d != 0 {
			t.Errorf("stop took %v", d)
		}
		if got := stuck.GetNumDropped(); got != 5 {
			t.Errorf("the stuck observer dropped %d observations, want 5", got)
		}
		close(roomy)
		n.register(withRoom)
		n.Observe(number(6))
		n.Leadership(true)
		n.Deregister(withRoom)
		n.Stop()
	})
}

// A filter that never returns delays stop by at most handoff.StopTimeout.
func TestNotifierStopWithStuckFilter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leave := make(chan struct{})
		ch := make(chan Observation, 10)
		n := newNotifier(nil)
		for range 2 {
			n.register(NewObserver(ch, true, func(*Observation) bool { <-leave; return true }))
		}
		n.Observe(number(1))
		start := time.Now()
		n.Stop()
		if d := time.Since(start); d != handoff.StopTimeout {
			t.Errorf("stop took %v", d)
		}
		close(ch)
		close(leave)
	})
}

// The notifier is safe when several goroutines send observations while observers register and
// deregister.
func TestNotifierConcurrency(t *testing.T) {
	n := newNotifier(nil)
	var wg sync.WaitGroup
	for range 2 {
		wg.Go(func() {
			for i := range 2000 {
				n.Observe(number(i))
			}
		})
		wg.Go(func() {
			for i := range 200 {
				ch := make(chan Observation, 1)
				or := NewObserver(ch, i%2 == 0, func(o *Observation) bool { return o.Data.(int)%2 == i%3%2 })
				n.register(or)
				<-time.After(10 * time.Microsecond)
				n.Deregister(or)
				close(ch)
			}
		})
	}
	wg.Wait()
	n.Stop()
}

// Observations reach an observer in order, even if its channel is full at times.
func TestNotifierKeepsOrder(t *testing.T) {
	const total = handoff.MaxQueued // With more observations than this, some could be dropped.
	ch := make(chan Observation, 3)
	n := newNotifier(nil)
	n.register(NewObserver(ch, true, nil))
	defer n.Stop()
	read := make(chan error)
	go func() {
		for i := range total {
			if o := <-ch; o.Data.(int) != i {
				read <- fmt.Errorf("got %v at %d", o.Data, i)
				return
			}
		}
		read <- nil
	}()
	for i := range total {
		n.Observe(number(i))
	}
	if err := <-read; err != nil {
		t.Error(err)
	}
}

// The context passed to WatchLeader may live as long as the process. That context must not keep a
// stopped node in memory.
func TestWatchedNodeIsForgotten(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	w := new(leaderWatch)
	c := w.Subscribe(ctx)
	w.End()
	if late := w.Subscribe(ctx); len(drainClosed(c)) != 1 || len(drainClosed(late)) != 1 {
		t.Error("a receiver has not got the newest value before its channel was closed")
	}
	p := weak.Make(w)
	w = nil
	runtime.GC()
	if p.Value() != nil {
		t.Error("the context keeps the leaderWatch in memory")
	}
}

// drainClosed returns all values from a channel until it is closed.
func drainClosed[T any](ch <-chan T) (got []T) {
	for v := range ch {
		got = append(got, v)
	}
	return got
}

// Behind counts from the match index. Until there is one, it counts from the end of the follower's
// log, unless that log is lost or longer than the leader's.
func TestBehindWithoutAMatch(t *testing.T) {
	const last = 100
	for _, tt := range []struct {
		name string
		peer peerStatus
		want uint64
	}{
		{"a match", peerStatus{match: 60, lastIndex: 75}, 40},
		{"a shorter log", peerStatus{lastIndex: 75}, 25},
		{"an equal log", peerStatus{lastIndex: last}, 1},
		{"a longer log", peerStatus{lastIndex: last + 1}, last},
		{"a lost log", peerStatus{lastIndex: 75, conditions: health.LostLog}, last},
	} {
		tt.peer.answered = true
		if got := tt.peer.replication(0, last, time.Time{}, time.Second).Behind; got != tt.want {
			t.Errorf("with %s, Behind is %d, want %d", tt.name, got, tt.want)
		}
	}
}

func TestSlowNetworkEndsOnceALeaderHasLasted(t *testing.T) {
	for _, tt := range []struct {
		about   string
		history string // a late answer, a leader that is found or lost, or a time that passes
		isSlow  bool
	}{
		{"no leader", "lost late 10s late", true},
		{"leaders that soon fall", "lost late found 3s lost 4s found 3s lost late", true},
		{"a leader that may yet fall", "lost late 10s late found 3s", true},
		{"a leader that lasts", "lost late 10s late found 10s", false},
		{"a later cut", "lost late 10s late found 10s lost", false},
		{"two repaired cuts", "lost late found 30s lost 5s late", false},
		{"answers that arrive after the repair", "lost found 11s late 30s lost 5s late", false},
		{"a network that turns slow", "1m lost late 10s late", true},
	} {
		r := staged(t, "cluster 3").node("n2").raft
		leader := r.leader
		for word := range strings.FieldsSeq(tt.history) {
			switch word {
			case "late":
				r.telemetry.voteAnswered("n3", r.conf().HeartbeatTimeout)
			case "found":
				r.setLeader(leader)
			case "lost":
				r.setLeader(serverRef{})
			default:
				d, err := time.ParseDuration(word)
				must(t, err)
				r.now = r.now.Add(d)
			}
		}
		if isSlow := r.memberConditions().Has(health.SlowNetwork); isSlow != tt.isSlow {
			t.Errorf("%s: slow_network is %t", tt.about, isSlow)
		}
	}
}
