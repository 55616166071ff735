package raft

import (
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft/internal/pacing"
)

// This file tests the Coordinator and its batched heartbeats.

// idleGroup is a group of three simulated nodes without clients. The nodes have Coordinators and
// the default timeouts.
type idleGroup struct {
	*coordinated
	leader, follower *simNode
}

func newIdleGroup(t *testing.T) *idleGroup {
	w := newWorld(t, 1)
	w.timers = true
	w.bootstrap("n1", "n2", "n3")
	g := &idleGroup{coordinated: coordinate(w, DefaultConfig().LeaderLeaseTimeout), leader: w.nodes["n1"], follower: w.nodes["n2"]}
	for _, id := range w.ids {
		must(t, w.nodes[id].start())
	}
	w.timeout(g.leader)
	g.pass(11 * time.Second)
	return g
}

func (g *idleGroup) pass(d time.Duration) {
	isOver := false
	for g.in(d, func() { isOver = true }); !isOver; {
		g.tick()
	}
}

// batch returns the leader's next batch of heartbeats for the follower, or nil if there is none.
func (g *idleGroup) batch() *heartbeatBatch {
	g.now = g.now.Add(time.Millisecond)
	if batches := g.leader.raft.group.coordinator.tick(g.leader.clock); len(batches) > 0 {
		return batches[0]
	}
	return nil
}

// The nodes of an idle group never wake their main loops, even if a server is down. The group's
// leader also keeps no replicator running (R36).
func TestIdleGroupTakesNoStep(t *testing.T) {
	g := newIdleGroup(t)
	for range 2 {
		g.before = func(n *simNode) { t.Fatalf("%s takes a step after %v", n.id, g.now.Sub(simEpoch)) }
		g.pass(8 * time.Second)
		if l := g.leader.raft.leadership; l == nil || l.members.peers[1].session.replicator != nil {
			t.Fatal("the leader has stepped down, or keeps a replicator")
		}
		g.before = nil
		g.follower.crash()
		g.leader.propose("x")
		g.pass(4 * time.Second)
	}
}

// A batched heartbeat counts as contact with a follower only if the follower's state has not
// changed. Otherwise the leader's main loop is woken up to send a normal heartbeat.
func TestBatchedHeartbeat(t *testing.T) {
	inStep := func(change func(follower *node)) func(*leadership, *node) {
		return func(_ *leadership, f *node) {
			change(f)
			f.flushGroup()
		}
	}
	for _, tt := range []struct {
		name          string
		change        func(leader *leadership, follower *node)
		counts, wakes bool
	}{
		{"no change", func(*leadership, *node) {}, true, false},
		{"later term", inStep(func(f *node) { f.hardState.term++ }), false, true},
		{"another leader", inStep(func(f *node) { f.leader.id = "n3" }), false, true},
		{"commit index forgotten", inStep(func(f *node) { f.commit = 0 }), false, true},
		{"commit index only from a snapshot", inStep(func(f *node) { f.isFromLeader = false }), false, true},
		{"longer log", inStep(func(f *node) { f.log.last.index++ }), false, true},
		{"leader suspected", inStep(func(f *node) { f.suspectLeader("n1") }), false, true},
		{"disk stalls", func(_ *leadership, f *node) { f.group.coordinator.SetDiskStalled(true) }, false, true},
		{"follower hangs", func(_ *leadership, f *node) { f.mu.Lock() }, false, true},
		{"follower closed", func(_ *leadership, f *node) { f.group.unregister() }, false, true},
		{"another server", func(_ *leadership, f *node) { f.group.coordinator.header.ID = []byte("n9") }, false, true},
		{"new address", func(l *leadership, _ *node) { l.members.peers[0].server.Address = "elsewhere" }, false, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			g := newIdleGroup(t)
			l, b := g.leader.raft.leadership, g.batch()
			tt.change(l, g.follower.raft)
			// A read that begins after the batch was sent must not be confirmed by it (R14).
			l.reads.round++
			b.settle(g.follower.raft.group.coordinator.answerBatch(b.request(l.node.group.coordinator), g.follower.clock))
			l.members.countConfirmations()
			p, wakes := l.members.peers[0], g.leader.woke(wakeForHeartbeats)
			if counts := p.contact.at.Equal(b.sent); counts != tt.counts || wakes != tt.wakes || p.contact.round >= l.reads.round {
				t.Errorf("the batched heartbeat counts as contact: %t, wakes the leader: %t, and confirms read round %d of %d", counts, wakes, p.contact.round, l.reads.round)
			}
		})
	}
}

// While entries flow, heartbeats stay in the batches, and still report a follower's drawbacks.
func TestReplicatingGroupIsBatched(t *testing.T) {
	g := newIdleGroup(t)
	l := g.leader.raft.leadership
	round := l.reads.round
	write := func(times int) {
		for range times {
			g.leader.propose("x")
			g.pass(20 * time.Millisecond)
		}
	}
	if write(100); l.reads.round != round {
		t.Errorf("the leader has sent %d rounds of its own heartbeats", l.reads.round-round)
	}
	g.follower.raft.group.coordinator.SetDiskStalled(true)
	if write(15); l.members.peers[0].health.reportedFlags&DiskStalls == 0 {
		t.Error("the leader has not learned that the follower's disk stalls")
	}
}

// A commit notice waits four times as long as the commit took, but at least CommitTimeout and at
// most a quarter of the Coordinator's timeout. A caller on the follower does not wait for it.
func TestCommitNoticeOfSlowGroupWaits(t *testing.T) {
	const ms = time.Millisecond
	for _, tt := range []struct {
		commit, want time.Duration
		isAwaited    bool
	}{{ms, 50 * ms, false}, {20 * ms, 80 * ms, false}, {5 * time.Second, 125 * ms, false}, {20 * ms, 0, true}} {
		g := newIdleGroup(t)
		l := g.leader.raft.leadership
		p := l.members.peers[0]
		l.pace.Committed(l.node.now, tt.commit, 1, 0, 0)
		p.progress.SentCommit--
		if p.notice.awaited = 0; tt.isAwaited {
			l.tellSoon(p.server.ID, l.node.commit)
		}
		var got time.Duration
		if !l.scheduleRequest(p, l.node.log.last.index) {
			got = p.notice.dueAt.Sub(l.node.now)
		}
		if got != tt.want {
			t.Errorf("after a commit of %v (awaited: %t) the notice waits %v, want %v", tt.commit, tt.isAwaited, got, tt.want)
		}
	}
}

func TestLeaderWithWorkIsNotBatched(t *testing.T) {
	for name, work := range map[string]func(*leadership){
		"hangs":              func(l *leadership) { l.node.mu.Lock() },
		"read":               func(l *leadership) { l.reads.round++ },
		"joining server":     func(l *leadership) { l.members.peers[1].server.Suffrage = Staging },
		"unanswered entries": func(l *leadership) { l.members.peers[1].progress.Inflight++ },
		"stalled disk":       func(l *leadership) { l.node.group.coordinator.SetDiskStalled(true) },
	} {
		g := newIdleGroup(t)
		if work(g.leader.raft.leadership); g.batch() != nil || !g.leader.woke(wakeForHeartbeats) {
			t.Errorf("%s: the leader is not asked for heartbeats of its own", name)
		}
	}
}

// A pause of all processes causes no election, whichever process resumes first. If the leader
// really stops sending after the pause, the followers still elect a new leader.
func TestPauseOfAllProcessesCausesNoElection(t *testing.T) {
	for _, order := range [][]ServerID{{"n1", "n2", "n3"}, {"n3", "n2", "n1"}} {
		g := newIdleGroup(t)
		for _, id := range order {
			g.nodes[id].pause()
		}
		g.pass(15 * time.Second)
		for _, id := range order {
			g.nodes[id].resume()
			g.pass(50 * time.Millisecond)
		}
		if g.pass(5 * time.Second); g.leader.raft.state != Leader || g.leader.raft.hardState.term != 2 {
			t.Fatalf("after a pause the leader is %v of term %d", g.leader.raft.state, g.leader.raft.hardState.term)
		}
		g.leader.pause()
		if g.pass(3 * time.Second); g.follower.raft.hardState.term == 2 {
			t.Error("a silent leader is not replaced")
		}
	}
}

// Processes that are paused again and again, as on a starved machine, cause no election. That
// holds even if no two of them ever run at the same time.
func TestStarvedProcessesCauseNoElection(t *testing.T) {
	lease := DefaultConfig().LeaderLeaseTimeout
	for _, tt := range []struct {
		starved []ServerID // in the order in which they run; n1 leads
		pause   time.Duration
	}{
		{[]ServerID{"n1"}, lease / 5},
		{[]ServerID{"n2"}, lease / 5},
		{[]ServerID{"n3", "n2", "n1"}, lease / 5},
		{[]ServerID{"n3", "n2", "n1"}, 5 * lease},
	} {
		g := newIdleGroup(t)
		g.leader.apply("x")
		for _, id := range tt.starved {
			g.nodes[id].pause()
		}
		for range 50 {
			g.pass(tt.pause)
			for _, id := range tt.starved {
				g.nodes[id].resume()
				g.pass(lease / 30)
				g.nodes[id].pause()
			}
		}
		for _, id := range tt.starved {
			g.nodes[id].resume()
		}
		if g.pass(5 * time.Second); g.leader.raft.state != Leader || g.leader.raft.hardState.term != 2 {
			t.Errorf("after pauses of %v for %v, n1 is %v of term %d", tt.starved, tt.pause, g.leader.raft.state, g.leader.raft.hardState.term)
		}
	}
}

// If a process is paused, the pause is not mistaken for a slow disk, a slow leader or slow voters.
func TestPauseIsBlamedOnNobody(t *testing.T) {
	stopAll := func(g *idleGroup) {
		for _, id := range g.ids {
			g.nodes[id].pause()
		}
		g.pass(15 * time.Second)
		for _, id := range g.ids {
			g.nodes[id].resume()
		}
	}
	t.Run("write", func(t *testing.T) {
		g := newIdleGroup(t)
		g.leader.holdDisk = true
		g.leader.apply("x")
		g.pass(time.Millisecond)
		stopAll(g)
		if g.pass(time.Second); g.leader.raft.state != Leader || g.leader.raft.isStoreUnhealthy() {
			t.Fatal("a write that was under way during a pause counts as hung")
		}
		if g.pass(5 * time.Second); g.leader.raft.state == Leader {
			t.Error("a write that hangs after a pause is not noticed")
		}
	})
	t.Run("leader", func(t *testing.T) {
		g := newIdleGroup(t)
		g.follower.pause()
		g.pass(15 * time.Second)
		if g.follower.raft.beginStep(g.follower.clock()); g.follower.raft.liveLeader().id != g.leader.id {
			t.Error("after a pause a follower would vote before it has read the heartbeats that wait for it")
		}
	})
	t.Run("vote", func(t *testing.T) {
		g := newIdleGroup(t)
		g.follower.holdDisk = true
		g.leader.transfer(g.follower.id)
		g.pass(time.Millisecond)
		stopAll(g)
		g.follower.release()
		if g.pass(time.Millisecond); g.follower.raft.state != Leader || g.follower.raft.election.voteDuration > time.Second {
			t.Errorf("after a pause a %v expects votes to take %v", g.follower.raft.state, g.follower.raft.election.voteDuration)
		}
	})
	t.Run("answer", func(t *testing.T) {
		g := newIdleGroup(t)
		asked := g.follower.clock()
		stopAll(g)
		n := g.follower.raft
		n.beginStep(g.follower.clock())
		c := n.newCampaign(false)
		c.askedAt = asked
		if n.countVote(voteAnsweredEvent{campaign: c, resp: new(RequestVoteResponse)}); n.election.voteDuration > time.Second {
			t.Errorf("a vote that was delayed by a pause is recorded as taking %v", n.election.voteDuration)
		}
	})
}

// If a node hears from a second leader of the same term, it reports an error. For a node in a
// group, that error must not advise emptying the data directory, because the directory also holds
// the host's other groups.
func TestGroupIsNotToldToEmptyTheDirectory(t *testing.T) {
	n := newIdleGroup(t).leader.raft
	for group, want := range map[string]string{"": "start it on a new directory", "g": "remove this group from the host"} {
		n.conf().Group = group
		if err := n.guardSender(n.hardState.term, serverRef{"n9", "addr-n9"}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("group %q: the error %v lacks the expected advice", group, err)
		}
	}
}

// A Coordinator adds up many short pauses of its process, such as those caused by CPU starvation.
// It does so even if each pause is much shorter than the time between two heartbeat batches.
func TestShortPausesAddUp(t *testing.T) {
	pauses, now := newCoordinator("a", 3*time.Second, simEpoch).pauses, simEpoch
	for range 25 {
		now = now.Add(600 * time.Millisecond)
		pauses.Tick(now)
	}
	if paused := pauses.TotalBetween(simEpoch, now); paused < 12*time.Second {
		t.Errorf("of 15 s in which the process has hardly run, %v count as pauses", paused)
	}
}

// A failed batch of heartbeats wakes at most maxWokenByFailure of the leaders that had a heartbeat
// in the batch. The failure may be due to overload, and waking all leaders would add to the load.
func TestFailedBatchWakesSomeLeaders(t *testing.T) {
	var b heartbeatBatch
	for range 2 * maxWokenByFailure {
		leader := &environment{shared: &shared{wakeups: new(wakeups)}}
		b.beats = append(b.beats, batchedHeartbeat{&groupMember{env: leader}, new(heartbeatMailbox), beatSame})
	}
	b.settle(nil, errUnreachable)
	asleep := slices.DeleteFunc(b.beats, func(h batchedHeartbeat) bool { return h.member.env.wakeups.take() != 0 })
	if len(asleep) != maxWokenByFailure {
		t.Errorf("%d of %d leaders are not woken", len(asleep), 2*maxWokenByFailure)
	}
}

// A group's log caches only the entries that its FSM or a reachable follower still needs.
func TestGroupCachesOnlyWhatIsNeeded(t *testing.T) {
	g := newIdleGroup(t)
	cached := func(want int, when string) {
		t.Helper()
		if g.pass(100 * time.Millisecond); len(g.leader.raft.log.tail) != want {
			t.Errorf("%s the leader caches %d entries, want %d", when, len(g.leader.raft.log.tail), want)
		}
	}
	g.follower.holdDisk = true
	g.leader.applyAll("x", "y")
	cached(2, "while a follower lags")
	g.follower.release()
	cached(0, "when all have caught up")
	g.follower.crash()
	g.pass(time.Second)
	g.leader.apply("z")
	cached(0, "with a follower down")
}

// The Coordinator limits concurrent elections by handing out turns. A group waits for a turn before
// it campaigns, and releases the turn after the election. A waiting group eventually gets a turn
// even if other groups never release theirs (R37).
func TestElectionWaitsForItsTurn(t *testing.T) {
	g := newIdleGroup(t)
	g.isCrowded = func() bool { return true }
	g.pass(time.Second + time.Millisecond)
	g.leader.crash()
	g.leader.loseConnections()
	f := g.follower.raft
	if g.pass(50 * time.Millisecond); f.hardState.term != 2 || f.group.turn != awaitsTurn {
		t.Fatalf("without a turn: term %d, turn state %d", f.hardState.term, f.group.turn)
	}
	g.pass(2 * f.group.coordinator.interval())
	if turns := &f.group.coordinator.turns; f.hardState.term != 3 || f.group.turn != noTurn || slices.Contains(append(turns.young, turns.old...), f.group) {
		t.Errorf("two ticks later: term %d, turn state %d", f.hardState.term, f.group.turn)
	}
}

func TestSnapshotSendsAreLimitedForEachDestination(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, hung := newCoordinator("a", time.Second, time.Now()), make(chan struct{})
		defer close(hung)
		var begun atomic.Int32
		send := func(to ServerID) *outgoingSnapshot {
			in := &outgoingSnapshot{hostBudget: c.hostBudgetFor(to), over: make(chan struct{})}
			go func() {
				release, _ := in.awaitSlot()
				defer release()
				begun.Add(1)
				<-hung
			}()
			synctest.Wait()
			return in
		}
		expect := func(when string, more int32) {
			t.Helper()
			if synctest.Wait(); begun.Load() != pacing.SnapshotsAtOnce+more {
				t.Errorf("%s: %d snapshots have begun", when, begun.Load())
			}
		}
		first := send("far")
		for range 10 {
			send("far")
		}
		expect("to one host", 0)
		send("near")
		expect("with one to another host", 1)
		close(first.over)
		expect("with a cancelled one that still hangs", 2)
	})
}

func TestConfigMustFitTheCoordinator(t *testing.T) {
	for want, spoil := range map[string]func(*Config){
		"Group":              func(c *Config) { c.Group = "" },
		"LocalID":            func(c *Config) { c.LocalID = "b" },
		"LeaderLeaseTimeout": func(c *Config) { c.LeaderLeaseTimeout-- },
	} {
		c := DefaultConfig()
		c.LocalID, c.Group, c.Coordinator = "a", "g", newCoordinator("a", c.LeaderLeaseTimeout, simEpoch)
		spoil(c)
		if err := ValidateConfig(c); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("invalid %s: got error %v, want one that names the field", want, err)
		}
	}
}

func TestElectionTimeoutWithoutATurnOnlyForgetsTheLeader(t *testing.T) {
	g := newIdleGroup(t)
	g.isCrowded = func() bool { return true }
	g.pass(time.Second + time.Millisecond)
	f := g.follower.raft
	f.election.heard, f.election.at = time.Time{}, f.now
	if f.handleElectionTimeout(); f.state != Follower || f.leader != (serverRef{}) || !f.election.at.After(f.now) {
		t.Errorf("the server is a %v with the leader %v, and checks again in %v", f.state, f.leader, f.election.at.Sub(f.now))
	}
}

// The end of a node reads its state without the lock, while batches still reach it.
func TestBatchesLeaveAStoppedNodeAlone(t *testing.T) {
	g := newIdleGroup(t)
	request := g.batch().request(g.leader.raft.group.coordinator)
	for _, s := range []*simNode{g.leader, g.follower} {
		n := s.raft
		n.handleStop()
		stoppedAt := n.now
		g.batch()
		_, err := n.group.coordinator.answerBatch(request, s.clock)
		if must(t, err); !n.now.Equal(stoppedAt) {
			t.Errorf("a batch has changed %s after its last step", s.id)
		}
	}
}
