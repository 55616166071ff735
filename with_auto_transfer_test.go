package raft

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/internal/testkit/need"
)

// This file tests when a leader transfers its leadership unasked.

// losePackets is an episode of the simulator. The leader's links delay a third of all messages, as
// TCP does with a lost packet, and few of its entries arrive.
func (s *sim) losePackets() {
	voters := s.voters()
	lossy := voters[0]
	for _, sv := range s.servers {
		s.slowDown(sv)
	}
	delay, ordered, refuses := s.delay, s.ordered, s.refuses
	defer func() { s.delay, s.ordered, s.refuses = delay, ordered, refuses }()
	s.ordered = func(ServerID, ServerID) bool { return false }
	s.delay = func(from, to ServerID) time.Duration {
		if (from == lossy.id || to == lossy.id) && s.rng.IntN(4) == 0 {
			return delay(from, to) + 200*time.Millisecond
		}
		return delay(from, to)
	}
	s.refuses = func(to ServerID, cmd any) bool {
		m, ok := cmd.(*AppendEntriesRequest)
		return ok && len(m.Entries) > 0 && ServerID(m.ID) == lossy.id && s.rng.IntN(16) > 0 || refuses(to, cmd)
	}
	skipsCatchUp := func() bool {
		if !s.up(lossy) || lossy.node.raft.leadership == nil {
			return false
		}
		l := lossy.node.raft.leadership
		return l.transfer.stage == asked && l.members.peer(l.transfer.target.ID).progress.Match < l.node.log.last.index
	}
	for range 24 {
		if sv := s.anyLeader(); s.up(sv) {
			s.read(sv)
			s.write(sv, func(error) {})
		}
		if s.runUntil(250*time.Millisecond, skipsCatchUp) {
			s.count("handover without a catch-up")
			if s.rng.IntN(3) == 0 {
				s.crashBriefly(voters)
			}
			s.runFor(250 * time.Millisecond)
		}
	}
}

func TestOvertakesTellLossFromAQueue(t *testing.T) {
	for _, tt := range []struct {
		about, answers         string // the numbers of the answered heartbeats; a slow one has a tilde
		areFrequent, continues bool
	}{
		{"a healthy line", "1 2 3 4 5 6 7 8 9 10", false, false},
		{"a queue", "1~ 2~ 3~ 4~ 5~ 6~ 7~ 8~ 9~ 10~", false, false},
		{"crowded connections", "2~ 1~ 4~ 3~ 6~ 5~ 8~ 7~ 10~ 9~", false, false},
		{"a few losses", "2 1~ 3 4 5 7 6~ 8 9 11", false, true},
		{"many losses", "2 1~ 4 6 3~ 8 10 5~", true, true},
		{"losses that have just ended", "2 4 6 8 10 11", true, false},
		{"losses of the past", "2 4 6 8 10 11 12 13 14 15 16 17 18 19 20 21 22", false, false},
	} {
		var o overtakes
		for answer := range strings.FieldsSeq(tt.answers) {
			text, isSlow := strings.CutSuffix(answer, "~")
			number, _ := strconv.ParseUint(text, 10, 64)
			o.hear(number, !isSlow)
		}
		if o.areFrequent() != tt.areFrequent || o.continues() != tt.continues {
			t.Errorf("%s: frequent is %t, and continues is %t", tt.about, o.areFrequent(), o.continues())
		}
	}
}

func TestLossProbes(t *testing.T) {
	const trip = 10 * time.Millisecond
	ours := askedEvent{resp: &RequestPreVoteResponse{NotLeading: true}}
	for _, tt := range []struct {
		about  string
		nth    int // the probe that gets the following answer
		took   time.Duration
		answer askedEvent

		probes, passed int
		isRepeatedSoon bool
	}{
		{"a clean link", 1, trip, ours, lossProbeLength, 1, true},
		{"a slow dial", 1, 50 * trip, ours, lossProbeLength, 1, true},
		{"a lost packet", 7, 21 * trip, ours, 7, 0, true},
		{"a lost packet at the end", lossProbeLength, 21 * trip, ours, lossProbeLength, 0, true},
		{"a server that is down", 1, trip, askedEvent{err: errUnreachable}, 1, 0, true},
		{"hashicorp/raft", 1, trip, askedEvent{resp: new(RequestPreVoteResponse)}, 1, 0, false},
		{"hashicorp/raft before v1.7", 1, trip, askedEvent{err: errHangsUpOnPreVote}, 1, 0, false},
	} {
		ts := lossProbes{stepInputs: &stepInputs{now: simEpoch, stepConfig: DefaultConfig()}}
		voters := []Server{{ID: "b"}}
		test, probes := ts.renew(1, voters)[0], 0
		for goesOn := true; goesOn; {
			took, answer := trip, ours
			if probes++; probes == tt.nth {
				took, answer = tt.took, tt.answer
			}
			ts.now = ts.now.Add(took)
			goesOn = ts.hear(test, answer)
		}
		passed := ts.passed()
		ts.now = ts.now.Add(10 * time.Second)
		if isRepeated := len(ts.renew(1, voters)) > 0; probes != tt.probes || passed != tt.passed || isRepeated != tt.isRepeatedSoon {
			t.Errorf("%s: %d probes, %d links have passed, and repeated is %t", tt.about, probes, passed, isRepeated)
		}
	}
}

// The leader of five has entries that no follower has got.
func TestTransferSkipsTheCatchUpOnlyForATargetThatWinsByItsLinks(t *testing.T) {
	for _, tt := range []struct {
		followers string // the last indexes of n2 to n5, with a plus for clean links
		isAsked   bool
	}{
		{"2 2 2 2", false},
		{"2+ 2+ 2+ 2", true},
		{"2+ 2+ 2 2", false},
		{"2 2+ 2+ 2+", false},
		{"2+ 2+ 3+ 2", false},
		{"2+ 2+ 1+ 3+", true},
	} {
		s := staged(t, "cluster 5")
		n := s.node("n1")
		n.applyAll("x", "y")
		for i, report := range strings.Fields(tt.followers) {
			h := &n.raft.leadership.members.peer(ServerID("n" + strconv.Itoa(i+2))).health
			h.reportedLastIndex = uint64(report[0] - '0')
			if strings.HasSuffix(report, "+") {
				h.reportedFlags |= TestsLinks
			}
		}
		n.transfer("n2")
		if isAsked := n.raft.leadership.transfer.stage == asked; isAsked != tt.isAsked {
			t.Errorf("with the followers %s, asked is %t", tt.followers, isAsked)
		}
	}
}

// If the fault has ended a while ago, the transfer is a caller's, and no card is to blame.
func TestSuccessorOfALossyLeaderNamesTheCause(t *testing.T) {
	for _, hasEnded := range []bool{false, true} {
		s := staged(t, "cluster 3")
		r := s.node("n2").raft
		r.lossProbes.blame("n1")
		if hasEnded {
			r.lossProbes.blamedAt = r.now.Add(-2 * r.conf().HeartbeatTimeout)
		}
		s.node("n1").transfer("n2")
		s.perform("run")
		if reason := r.leaderReason(); r.state != Leader || strings.Contains(reason, "network card of n1") == hasEnded || r.leadership.autoTransfer.isChosen != hasEnded {
			t.Errorf("ended: %t; n2 is %v, for the reason %q", hasEnded, r.state, reason)
		}
	}
}

func TestLeadershipReturnsToALossyServerOnlyOnceItIsMended(t *testing.T) {
	s := staged(t, "cluster 3")
	s.node("n2").raft.lossProbes.blame("n1")
	s.node("n1").transfer("n2")
	l := s.perform("run").node("n2").raft.leadership
	former, other := l.members.peer("n1"), l.members.peer("n3")
	if !l.autoTransfer.isStillLossy(former) || l.autoTransfer.isStillLossy(other) {
		t.Error("a new leader must shun the lossy server, and no other")
	}
	for _, step := range []uint64{2, 1} { // at first, every other heartbeat gets lost
		for range 64 {
			former.overtakes.hear(former.overtakes.newest+step, true)
		}
		if isLossy := l.autoTransfer.isStillLossy(former); isLossy != (step == 2) {
			t.Errorf("after one answer in %d, lossy is %t", step, isLossy)
		}
	}
}

// Heartbeats overtake each other on all links of the leader, and no entry gets through.
func TestSnapshotsThatACommitNeedsAreNoSignOfLoss(t *testing.T) {
	for _, tt := range []struct {
		about, cluster string
		before         []string // commands of a script
		installing     []ServerID
		isFlagged      bool
	}{
		{"only entries", "cluster 3", nil, nil, true},
		{"a snapshot for one of three", "cluster 3", nil, []ServerID{"n3"}, true},
		{"snapshots for two of three", "cluster 3", nil, []ServerID{"n2", "n3"}, false},
		{"snapshots for two of five", "cluster 5", nil, []ServerID{"n2", "n3"}, true},
		{"snapshots for three of five", "cluster 5", nil, []ServerID{"n2", "n3", "n4"}, false},
		{"a restore on its way", "cluster 3", []string{"hold n2 n3", "restore n1 a,b", "run"}, nil, false},
		{"a committed restore", "cluster 3", []string{"restore n1 a,b", "run"}, nil, true},
	} {
		s := staged(t, tt.cluster).perform(tt.before...)
		r := s.node("n1").raft
		l := r.leadership
		for _, id := range tt.installing {
			l.members.peer(id).progress.Install()
		}
		for _, p := range l.members.peers {
			p.health.lag.Observe(r.now, p.progress.Match, r.log.last.index+1)
			for range 16 {
				p.overtakes.hear(p.overtakes.newest+2, true)
			}
		}
		r.now = r.now.Add(lateTimeouts * r.conf().HeartbeatTimeout)
		if isFlagged := l.lossFlag() != 0; isFlagged != tt.isFlagged {
			t.Errorf("%s: flagged is %t", tt.about, isFlagged)
		}
	}
}

// One follower of five has the restored state, and would make a better leader.
func TestAutomaticTransferWaitsUntilARestoreIsCommitted(t *testing.T) {
	s := newStage(t).perform("option avoid=n1", "cluster 5", "lead n1", "hold n3 n4 n5", "restore n1 a,b", "run")
	r := s.node("n1").raft
	beat := func() {
		for i := 0; i < 30 && r.state == Leader; i++ {
			s.perform("beat n1", "run", "wait 100ms n1")
		}
	}
	if beat(); r.state != Leader {
		t.Fatal("n1 has handed over before its restore was committed")
	}
	s.perform("release n3 n4 n5", "run")
	if beat(); r.state == Leader {
		t.Error("n1 still leads after its restore was committed")
	}
}

// The leader has just been elected, and 10 is committed. Its peers have stored that, and answer
// every heartbeat.
func TestAutoTransferRules(t *testing.T) {
	checkRules(t, func(in *stepInputs) phrases {
		m, common := newTestMembers(in)
		var own health.Conditions
		a := &autoTransfer{stepInputs: in, members: m, writer: new(writer), succession: new(succession), electedAt: in.now}
		a.ownDrawbacks = func() health.Conditions { return own }
		for _, p := range m.peers {
			p.progress.Match, p.watchesDisk = 10, true
		}
		pauseAfter := func(best *peer, why transferReason) *peer {
			if best != nil {
				a.succession.pause(why.pause, in)
			}
			return best
		}
		toFitter := func(rows ...int) func() *peer {
			return func() *peer {
				var why transferReason
				for _, row := range rows {
					why = why.add(&transferReasons[row])
				}
				return pauseAfter(a.toFitter(why.needs, 10), why)
			}
		}
		byPriority := func(isPermitted bool) func() *peer {
			return func() *peer {
				return pauseAfter(a.byPriority(m.log.last.index, func() bool { return isPermitted }), transferReasons[peerOutranks])
			}
		}
		return common.and(phrases{
			"wait _": func(d time.Duration) {
				for end := in.now.Add(d); in.now.Before(end); {
					in.now = in.now.Add(50 * time.Millisecond)
					for _, p := range m.peers {
						p.contact.hear(in.now, 1)
						p.contact.hearHeartbeat(1, 0)
						m.trackCatchUp(p, true)
					}
				}
			},
			"write": func() {
				m.log.last.index++
				a.writer.inFlightBatch, a.writer.since = &batch{entries: []*Log{{Index: m.log.last.index}}}, in.now
			},
			"the write ends": func() { a.writer.inFlightBatch = nil },
			"overtaken by _": func(some Configuration) {
				for _, s := range some.Servers {
					m.peer(s.ID).progress.Match, m.peer(s.ID).overtookAt = m.log.last.index, in.now
				}
			},
			"next test":           a.nextTestAt,
			"test":                func() bool { a.testFollowers(true); return a.probeIndex > 0 },
			"target and timeout":  a.fromStalledDisk,
			"own drawback _":      func(name string) { own = health.Named(name) },
			"_ ignores its disk":  func(id ServerID) { m.peer(id).watchesDisk = false },
			"fitter":              toFitter(leadershipIsAvoided),
			"fitter for space":    toFitter(spaceIsLow),
			"fitter if stateless": toFitter(stateIsUnusable),
			"fitter if stuck":     toFitter(fsmHangs),
			"fitter for backlog":  toFitter(backlogIsInherited),
			"fitter for both":     toFitter(fsmHangs, spaceIsLow),
			"own drawback too _":  func(name string) { own |= health.Named(name) },
			"_ reports its FSM":   func(id ServerID) { m.peer(id).install.canResume = true },
			"fitter if diverged":  toFitter(stateHasDiverged),
			"pauses":              func() (time.Time, time.Time) { return a.succession.forFitness.until, a.succession.urgentAt },
			"_ is _ away":         func(id ServerID, trip time.Duration) { m.peer(id).route.Shortest = trip },
			"a caller has chosen": func() { a.isChosen = true },
			"wants to balance":    a.wantsToBalance,
			"by priority":         byPriority(true),
			"by priority, denied": byPriority(false),
		})
	}, []rule{
		{"followers are tested once a write stalls, and again at twice its age",
			"next test = never; write; next test = 300ms; wait 400ms; test; next test = 400ms"},
		{"a majority without the leader must be faster",
			"write; overtaken by b; wait 300ms; test = false; overtaken by c; wait 300ms; test = true"},
		{"they must have taken at most half as long", "write; wait 200ms; overtaken by b,c; wait 100ms; test = false"},
		{"they must be able to vote", "write; overtaken by b,c; c has condition lost_log; wait 300ms; test = false"},
		{"if a target does not campaign, the next is tried",
			`write; overtaken by b,c; wait 300ms; test; target and timeout = b 300ms;
			target and timeout = c 300ms; target and timeout = none 0s`},
		{"each stalled write tries the best target first",
			`write; overtaken by b,c; wait 300ms; test; target and timeout = b 300ms; write;
			overtaken by b,c; wait 300ms; test; target and timeout = b 300ms`},
		{"the followers must store the rest of the log too",
			`write; overtaken by b,c; append; wait 300ms; test; overtaken by b;
			target and timeout = none 0s; overtaken by c; target and timeout = b 300ms`},
		{"they have half of the write's age for that",
			"write; overtaken by b,c; wait 300ms; test; wait 200ms; target and timeout = none 0s"},
		{"a write that ends needs no transfer", "write; overtaken by b,c; wait 300ms; test; the write ends; target and timeout = none 0s"},

		{"a fitter voter must have kept up for a while",
			"own drawback avoids_leadership; b ignores its disk; wait 500ms; fitter = none; wait 1s; fitter = b; pauses = 1m never"},
		{"its drawbacks must be strictly smaller",
			`b has condition disk_stalled; c has condition disk_low; wait 2s; own drawback disk_stalled;
			fitter = none; own drawback disk_low; fitter = b`},
		{"a replay alone moves no leadership", "own drawback replaying; wait 2s; fitter = none"},
		{"a lagging leader that wants to yield accepts a lagging voter, after ever longer pauses",
			`own drawback replaying; own drawback too avoids_leadership; b has condition replaying; c has condition replaying;
			wait 2s; fitter = b; wait 59s; fitter = none; wait 1s; fitter = b; wait 119s; fitter = none; wait 1s; fitter = b`},
		{"a stalled disk does not wait for that pause",
			`own drawback replaying; own drawback too disk_stalled; b has condition replaying; c has condition replaying;
			wait 2s; fitter = b; fitter = b`},
		{"a leader that is behind and has another drawback accepts a voter that is only behind",
			`own drawback replaying; b has condition replaying; c has condition replaying; b reports its FSM; wait 2s;
			fitter for backlog = none; own drawback too avoids_leadership; wait 2s; fitter for backlog = b`},
		{"a stuck leader needs a successor that reports on its FSM",
			"own drawback fsm_hangs; c reports its FSM; wait 2s; fitter if stuck = c"},
		{"so does a leader with a backlog, however long that lasts",
			"own drawback replaying; wait 10m; fitter for backlog = none; c reports its FSM; fitter for backlog = c"},
		{"a leader with a backlog tries every ten election timeouts",
			"own drawback replaying; b reports its FSM; wait 2s; fitter for backlog = b; pauses = never 10s"},
		{"a stuck leader takes the risk that its successor lacks space too",
			"own drawback fsm_hangs; b reports its FSM; b ignores its disk; wait 2s; fitter for both = b"},
		{"a lack of space needs a successor that watches its disk",
			"own drawback disk_low; b ignores its disk; wait 2s; fitter for space = c"},
		{"only a leader without a state yields to a full disk",
			`b has condition disk_full; c has condition diverged; own drawback no_state;
			wait 2s; fitter = none; fitter if stateless = b; pauses = never 2s`},
		{"a diverged leader tries every ten election timeouts",
			"own drawback diverged; wait 2s; fitter if diverged = b; pauses = never 10s"},

		{"a new leader ignores priorities for ten heartbeat timeouts",
			"b has priority 1; wait 9s; wants to balance = false; wait 1s; wants to balance = true"},
		{"an equal priority moves nothing",
			"b has priority 0; wait 10s; wants to balance = false; by priority = none; c has priority 1; wants to balance = true"},
		{"only a voter that can serve outranks the leader",
			"members a,b,c-; b has priority 1; b has condition no_leader; c has priority 1; wait 10s; wants to balance = false"},
		{"a priority does not override a caller", "a caller has chosen; b has priority 1; wait 10s; wants to balance = false"},
		{"a priority does not outweigh a drawback", "b has priority 1; b has condition disk_stalled; wait 10s; wants to balance = false"},
		{"the highest priority wins, and begins a pause of its own",
			"b has priority 1; c has priority 2; wait 10s; by priority = c; wants to balance = false; pauses = never never"},
		{"its holder must have kept up",
			"b has priority 1; c has priority 2; wait 500ms; by priority = none; wait 2s; c stores 9; wait 1s; by priority = b"},
		{"it may lack committed entries because of its distance",
			"c has priority 1; c is 300ms away; wait 2s; append; wait 300ms; by priority = c"},
		{"but not because of its disk", "c has priority 1; c is 1ms away; wait 2s; append; wait 300ms; by priority = none"},
		{"nor if the transfer would time out", "c has priority 1; c is 450ms away; wait 2s; append; wait 300ms; by priority = none"},
		{"a denied transfer begins no pause", "b has priority 1; wait 10s; by priority, denied = none; wants to balance = true"},
	})
}

func TestSuccessionRules(t *testing.T) {
	checkRules(t, func(in *stepInputs) phrases {
		var s succession
		return phrases{
			"yield":                func() time.Time { s.forFitness.begin(in.now); return s.forFitness.until },
			"hear a heartbeat":     func() { s.hearHeartbeat(0) },
			"hear an announcement": func() { s.hearHeartbeat(YieldsLeadership) },
			"take over in _":       s.takeOver,
			"paused until":         func() time.Time { return s.forFitness.until },
			"chosen in":            func() uint64 { return s.chosenInTerm },
		}
	}, []rule{
		{"the pause doubles while successors soon lose the leadership", "yield = 1m; wait 1m; yield = 2m; wait 3m; yield = 4m"},
		{"it starts over after a successor that lasted", "yield; wait 1m; yield = 2m; wait 4m; yield = 1m"},
		{"an unannounced transfer is a caller's choice", "yield; take over in 5; chosen in = 5; paused until = 1m"},
		{"an announced transfer ends the pause", "yield; hear an announcement; take over in 5; chosen in = 0; paused until = never"},
		{"only the last heartbeat announces", "hear an announcement; hear a heartbeat; take over in 5; chosen in = 5"},
	})
}

// The estimate of the usual disk write time follows the measured times. It changes by at most a
// factor of two per write, so one hung write barely affects the estimate.
func TestWriteTimes(t *testing.T) {
	const ms = time.Millisecond
	conf, now := DefaultConfig(), time.Unix(1000, 0)
	var w writeTimes
	for _, tt := range []struct {
		took, usual time.Duration
		stalled     bool
	}{
		{ms, ms, false},
		{30 * time.Second, 2 * ms, true},
		{ms, ms, false},
		{40 * ms, 2 * ms, false},
		{40 * ms, 4 * ms, false},
		{5 * ms, 5 * ms, false},
		{0, 5 * ms / 2, false},
	} {
		w.stalled = time.Time{}
		w.add(conf, now, tt.took)
		if w.usual != tt.usual || w.stalled.IsZero() == tt.stalled {
			t.Errorf("after %v: usual is %v, want %v; stalled %v", tt.took, w.usual, tt.usual, !w.stalled.IsZero())
		}
	}
}

// A server with AvoidLeadership lets one election timeout pass without campaigning. It does not
// wait again if the other servers fail to elect a leader.
func TestAvoidingServerCampaignsLast(t *testing.T) {
	s := newStage(t)
	s.do([]string{"option", "avoid=n1"})
	s.do([]string{"cluster", "3"})
	n1 := s.node("n1")
	n, timeout := n1.raft, n1.raft.conf().HeartbeatTimeout
	silence := func(wantsToStand bool) {
		t.Helper()
		s.now = s.now.Add(2 * timeout)
		n1.step(timeoutEvent{})
		if got := n.state == Candidate; got != wantsToStand {
			t.Errorf("in term %d n1 has the unexpected role %v", n.hardState.term, n.state)
		}
	}
	// The first round runs on a new cluster, and the second after n2 has been the leader.
	for range 2 {
		silence(false)
		s.do([]string{"deliver", "n2", "n1", "vote", fmt.Sprintf("term=%d", n.hardState.term+1), "last=0@0"})
		s.run(nil) // n1 refuses the vote.
		silence(true)
		s.run(nil)
		s.do([]string{"lead", "n2"})
	}
}

// The first time that a leader's disk hangs, the leader transfers its leadership promptly. If the
// disk recovers soon afterwards, the transfer was not worth it, because a transfer costs more than
// a short stall. The leader therefore waits longer at the next hang, up to two seconds (R25).
func TestHiccupsDoNotMoveTheLeadership(t *testing.T) {
	need.Slow(t)
	const ms = time.Millisecond
	for _, tt := range []struct {
		size   int
		hiccup time.Duration
		moves  int // the maximum number of leader changes allowed per server
		pause  time.Duration
	}{
		{3, 400 * ms, 1, 700 * ms},
		{3, 1900 * ms, 3, 2100 * ms},
		{5, 900 * ms, 2, 1300 * ms},
	} {
		t.Run(fmt.Sprint(tt.size, " servers, ", tt.hiccup), func(t *testing.T) {
			d := newDisks(t, tt.size)
			for _, id := range d.ids {
				d.hiccup(id, 10*time.Second, tt.hiccup)
			}
			if moves, _ := d.live(time.Minute); moves > tt.size*tt.moves {
				t.Errorf("the leadership moved %d times while the cluster learned", moves)
			}
			if moves, _ := d.live(20 * time.Second); moves > 0 {
				t.Errorf("the leadership moved %d times more", moves)
			}
			clear(d.still)
			// The first hang is long enough to justify its transfer, so the second transfer must be
			// prompt.
			for i, most := range []time.Duration{tt.pause, 500 * ms} {
				first := d.led
				d.hang(5 * time.Second)
				if moves, pause := d.live(6 * time.Second); moves != 1 || pause > most {
					t.Errorf("at hang %d of the disk, the leadership moves %d times, and no write succeeds for %v", i+1, moves, pause)
				}
				d.nodes[d.led].step(transferCall{id: &first, address: addrOf(first), future: newFuture()})
				d.live(time.Second)
			}
		})
	}
}

// Leadership settles on the server with the good disk, instead of alternating between two servers
// with bad disks (R25).
func TestGoodDiskLeadsInTheEnd(t *testing.T) {
	need.Slow(t)
	d := newDisks(t, 3)
	d.hiccup("n1", 100*time.Second, 3*time.Second)
	d.hiccup("n2", 100*time.Second, 3*time.Second)
	d.live(8 * time.Minute)
	if moves, _ := d.live(4 * time.Minute); moves > 0 || d.led != "n3" {
		t.Errorf("%s leads after %d further leader changes, want n3 and no change", d.led, moves)
	}
}
