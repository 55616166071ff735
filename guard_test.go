package raft

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/protocol/clusterid"
	"github.com/hashicorp/raft/internal/protocol/health"
)

// This file tests the guards for cluster IDs, sole voters, suspended voters, differing lists of
// voters and the survivors of a recovery, and the record of unrestored snapshots.

// Server a is in term 3, and was bootstrapped alone. Its log ends at 5@2, and is durable.
func TestSoleVoterGuardRules(t *testing.T) {
	checkRules(t, func(*stepInputs) phrases {
		log, history := logWithTerms(t, "1 2 2 2 2"), new(historyGuard)
		history.log, history.base = log, newTestBase(log, &history.persistent)
		g := &soleVoterGuard{
			env:       &environment{shared: &shared{localID: "a", logs: NewInmemStore(), snaps: NewInmemSnapshotStore()}},
			hardState: &hardState{term: 3}, log: log, configs: &configurations{[]configEntry{{1, configOf("a")}}}, historyGuard: history,
		}
		return phrases{
			"members _ at _":       func(c Configuration, index uint64) { g.configs.list = append(g.configs.list, configEntry{index, c}) },
			"last entry _":         func(id entryID) { log.last = id },
			"heartbeat matches _":  func(match uint64) { g.recordLeaderOnAppend(appendPlan{match: match}) },
			"accept entries":       func() { g.recordLeaderOnAppend(appendPlan{match: log.last.index + 1, entries: []*Log{{}}}) },
			"accept snapshot of _": func(c Configuration) { g.recordLeaderOnSnapshot(configEntry{9, c}) },
			"snapshot at _":        func(id entryID) { log.reset(id) },
			"restart from the _ snapshot": func(name string) error {
				base := &SnapshotMeta{ID: name, Index: log.snapshotEnd.index, Term: log.snapshotEnd.term}
				return g.forgetLeaderIfRecovered(base, []*SnapshotMeta{base}, snapshotRecord{base: "same"})
			},
			"entries to keep": g.protectFollowedLeaderRecord,
			"banned":          g.mustNotLeadAlone,
			"record":          func() uint64 { return history.persistent.followedLeader.term },
		}
	}, []rule{
		{"a sole voter that follows a leader must not lead", "banned = false; heartbeat matches 5; record = 3; banned = true"},
		{"a match of the first entries shows nothing", "heartbeat matches 4; record = 0"},
		{"only new entries cast doubt on a configuration that a leader has made",
			"members a at 4; heartbeat matches 5; record = 0; accept entries; record = 3"},
		{"one of several voters needs no record", "members a,b at 4; accept entries; accept snapshot of a,b; record = 0"},
		{"it needs one while a crash could leave it alone", "last entry 6@2; members a,b at 6; accept entries; record = 3"},
		{"it needs one for a snapshot that leaves it alone", "members a,b at 4; accept snapshot of a,b-; record = 3"},
		{"a sole voter needs one for any snapshot", "accept snapshot of a,b; record = 3"},
		{"another voter lifts the ban", "accept entries; members a,b- at 4; banned = true; members a,b at 5; banned = false"},
		{"a leader's configuration lifts it once the log reaches the record's term",
			"accept entries; members a at 4; banned = true; last entry 6@3; banned = false"},
		{"a bootstrap's configuration needs a later term", "accept entries; last entry 6@3; banned = true; last entry 7@4; banned = false"},
		{"compaction keeps a durable entry during the ban",
			"entries to keep = 0; accept entries; entries to keep = 1; last entry 7@2; entries to keep = 3"},
		{"a recovery lifts the ban",
			"accept entries; snapshot at 5@2; entries to keep; restart from the new snapshot = ok; banned = false"},
		{"so does one that reuses the ID for another entry",
			"accept entries; snapshot at 4@2; entries to keep; snapshot at 5@2; restart from the same snapshot = ok; banned = false"},
		{"a leader's configuration is no recovery",
			"accept entries; members a at 4; snapshot at 5@2; restart from the new snapshot = ok; banned = true"},
		{"a known snapshot is no recovery",
			"accept entries; snapshot at 5@2; entries to keep; restart from the same snapshot = ok; banned = true"},
		{"a snapshot that entries follow is no recovery",
			"accept entries; snapshot at 4@2; last entry 5@2; restart from the new snapshot = ok; banned = true"},
	})
}

func TestLogLossRules(t *testing.T) {
	checkRules(t, func(*stepInputs) phrases {
		var s logLoss
		return phrases{
			"match _":           s.hearMatch,
			"had _ and shows _": s.hearLastIndex,
			"lost":              func() bool { return s.hasLostLog },
		}
	}, []rule{
		{"a log that ends at the acknowledged index is complete", "had 9 and shows 9 = false; lost = false"},
		{"a loss is reported once", "had 9 and shows 0 = true; had 9 and shows 0 = false; lost = true"},
		{"a loss ends with the highest index ever acknowledged", "match 9; had 9 and shows 0; match 8; lost = true; match 9; lost = false"},
	})
}

// Voter b has lost its log. Round 2 is the first after the loss.
func TestSuspensionRules(t *testing.T) {
	checkRules(t, func(in *stepInputs) phrases {
		m, common := newTestMembers(in)
		return common.and(phrases{
			"suspend _":      func(id ServerID) bool { return m.suspend(m.peer(id), 2) },
			"may end":        func() bool { return m.mayEndSuspension(m.peer("b")) },
			"needs an entry": func() bool { return m.suspensionNeedsEntry(m.peer("b")) },
			"contact":        func() time.Time { m.extendContactOfSuspended(m.peer("b")); return m.peer("b").contact.at },
		})
	}, []rule{
		{"a suspension needs recent answers from a majority of the others",
			"hear b; suspend b = false; hear c; wait 1s; suspend b = false; hear c; suspend b = true"},
		{"a suspended voter does not count toward that majority", "hear b,c; suspend c = true; suspend b = false"},
		{"it ends once all other voters answer a new heartbeat",
			"members a,b,c,d,e-; hear c,d; suspend b; hear c in round 2; may end = false; hear d in round 2; may end = true"},
		{"it ends once a majority of the others stores a new entry",
			`members a,b,c,d; hear c,d; suspend b; c stores 10; may end = false; append;
			c stores 11; may end = false; d stores 11; may end = true`},
		{"it ends if the server is no longer a voter", "hear c; suspend b; change to a,b-,c; may end = true"},
		{"heartbeats of a majority suffice after five seconds",
			`members a,b,c,d; hear c; suspend b; wait 4s; hear c in round 2; may end = false;
			wait 1s; may end = false; hear c in round 2; may end = true`},
		{"they suffice at once if that majority takes no entries",
			`members a,b,c,d; hear c; suspend b; wait 1s; hear c; c has condition no_entries;
			may end = false; hear c in round 2; may end = true`},
		{"one entry is needed if a majority has answered and a voter is silent",
			`members a,b,c,d; hear c,d; suspend b; hear c in round 2; needs an entry = false;
			wait 250ms; needs an entry = true; append; needs an entry = false`},
		{"a voter that was already overdue is silent at once",
			"members a,b,c,d; wait 1s; hear c; suspend b; hear c in round 2; needs an entry = true"},
		{"no entry is needed before a majority has answered", "members a,b,c,d; hear c,d; suspend b; wait 1s; needs an entry = false"},
		{"a suspended voter is in contact whenever a majority of the others is",
			"hear c; suspend b; wait 1m; hear c; wait 100ms; contact = -100ms"},
	})
}

func TestVoterListsRules(t *testing.T) {
	checkRules(t, func(in *stepInputs) phrases {
		m, common := newTestMembers(in)
		var v voterLists
		var probes []*unlistedVoter
		review := func() bool { return v.review(m, func(_ Server, u *unlistedVoter) { probes = append(probes, u) }) }
		endProbes := func(hasAnswered bool) {
			for ; len(probes) > 0; probes = probes[1:] {
				probes[0].endProbe(in, hasAnswered)
			}
		}
		return common.and(phrases{
			"_ lists _": func(id ServerID, c Configuration) {
				m.peer(id).reportedConfig = peerConfig{nextQueryAt: in.now, config: c, hasOtherVoters: !haveSameVoters(c, m.configs.latest().config)}
			},
			"fail _ probes": func(n int) {
				for range n {
					review()
					endProbes(false)
					in.now = in.now.Add(in.conf().ElectionTimeout)
					for _, p := range m.peers {
						p.contact.hear(in.now, 1)
					}
				}
			},
			"answer the probe": func() { review(); endProbes(true) },
			"correct":          review,
			"probes":           func() int { review(); return len(probes) },
		})
	}, []rule{
		{"equal voters need no correction", "b lists c,b,a; c lists a,b,c,d-; correct = false"},
		{"a follower is corrected once a majority agrees with the leader",
			"b lists a,b; c lists a,c; correct = false; c lists a,b,c; correct = true"},
		{"another address for another member prevents it", "b lists a@elsewhere,b; c lists a,b,c; correct = false"},
		{"a follower's address for itself does not", "b lists a,b@elsewhere; c lists a,b,c; correct = true"},
		{"a member that has not reported is awaited, until it has been down for ten seconds",
			`members a,b,c,d-; b lists a,b; c lists a,b,c; correct = false; wait 9s;
			hear b,c; correct = false; wait 1s; hear b,c; correct = true`},
		{"an unlisted voter is gone after ten failed probes",
			"b lists a,b,x; c lists a,b,c; fail 9 probes; correct = false; fail 1 probes; correct = true"},
		{"one probe runs at a time", "b lists a,b,x; c lists a,b,c; probes = 1; probes = 1"},
		{"an answer restarts the count, after a pause",
			`b lists a,b,x; c lists a,b,c; fail 9 probes; answer the probe; probes = 0;
			fail 19 probes; correct = false; fail 1 probes; correct = true`},
		{"an unlisted nonvoter is no obstacle", "b lists a,b,x-; c lists a,b,c; correct = true"},
		{"the count does not outlast the difference",
			"b lists a,b,x; c lists a,b,c; fail 10 probes; b lists a,b,c; correct; b lists a,b,x; correct = false"},
	})
}

// Server a, of the members a and b, has no command and a final cluster ID. Its log ends at
// 5@2. The sender is b, with the same log, and in a term after a recovery.
func TestRecoveryGuardRules(t *testing.T) {
	tags := map[string]clusterid.Tag{"our": clusterid.ID(2).Binding(), "another": clusterid.ID(4).Binding(), "no": clusterid.None}
	checkRules(t, func(*stepInputs) phrases {
		log, state := logWithTerms(t, "1 2 2 2 2"), &hardState{term: 2}
		log.hasCommands = false
		g := &recoveryGuard{
			env:       &environment{shared: &shared{localID: "a", fsm: new(fsmRunner)}},
			hardState: state, log: log, configs: &configurations{[]configEntry{{1, configOf("a b")}}},
			cluster: &clusterIdentity{record: clusterid.Record{Tag: tags["our"]}}, historyGuard: &historyGuard{hardState: state},
		}
		sender := voteRequest{term: 2 + recoveryTermJump, from: serverRef{"b", "B"}, last: log.last}
		return phrases{
			"a command":               func() { log.hasCommands = true },
			"a snapshot":              func() { log.snapshotEnd = log.last },
			"it is blank":             func() { g.historyGuard.persistent.noDataSnapshot = log.snapshotEnd },
			"it is unconfirmed":       func() { g.historyGuard.snapshotMayBeUncommitted = true },
			"the ID is provisional":   func() { g.cluster.record.Tag = tags["our"].Provisional() },
			"an entry since":          func() { log.last = entryID{6, sender.term} },
			"vote for the sender":     func() { state.term, state.vote = sender.term, sender.from },
			"no recovery":             func() { sender.term = 3 },
			"the sender is blank":     func() { sender.hasNoData = true },
			"the sender is behind":    func() { sender.last.index-- },
			"the sender is no member": func() { sender.from = serverRef{"x", "X"} },
			"the sender has moved":    func() { sender.from.addr = "X" },
			"it has been alone":       func() { g.configs.list = []configEntry{{1, configOf("a")}} },
			"listed":                  func() bool { return g.listsLeader(sender.from, sender.term, serverRef{}) },
			"listed beside a leader":  func() bool { return g.listsLeader(sender.from, sender.term, serverRef{"a", "A"}) },
			"candidate with _ ID":     func(id string) error { sender.cluster = tags[id]; return g.checkCandidateAcrossRecovery(sender) },
			"leader with _ ID": func(id string) error {
				req := &AppendEntriesRequest{RPCHeader: RPCHeader{ID: []byte(sender.from.id)}, Cluster: uint64(tags[id])}
				return g.checkLeaderAcrossRecovery(sender.term, req, sender.hasNoData)
			},
			"yields":          func() bool { return g.yieldsTo(sender) },
			"blank":           g.hasNoData,
			"announces blank": g.announcesNoData,
		}
	}, []rule{
		{"a snapshot is data, unless a recovery has made it of a blank server",
			"blank = true; a snapshot; blank = false; it is blank; blank = true"},
		{"a blank server says so only after a recovery",
			"announces blank = false; vote for the sender; announces blank = true; a command; announces blank = false"},
		{"a server with data refuses a candidate with another ID",
			"a command; candidate with our ID = ok; candidate with another ID = another cluster"},
		{"a provisional ID refuses nobody", "a command; the ID is provisional; candidate with another ID = ok; leader with no ID = ok"},
		{"a leader must name its ID, unless it has this server's vote",
			"a command; leader with our ID = ok; leader with no ID = names its cluster ID; vote for the sender; leader with no ID = ok"},
		{"a blank server yields to a recovered member, whatever its ID",
			"candidate with another ID = ok; yields = true; leader with no ID = ok"},
		{"it does not yield to an outsider", "the sender is no member; candidate with another ID = another cluster"},
		{"it yields to a member at a new address", "the sender has moved; candidate with another ID = ok; yields = true"},
		{"a server that has been alone yields to anybody, unless it has data",
			"it has been alone; yields = true; a command; yields = false"},
		{"a leader at a new address counts as listed only while there is no other leader",
			"listed beside a leader = true; the sender has moved; listed = true; listed beside a leader = false"},
		{"without a recovery, a leader needs its listed address", "the sender has moved; no recovery; listed = false"},
		{"it yields no longer once it has an entry since the recovery",
			"an entry since; yields = false; candidate with another ID = another cluster"},
		{"it yields to another ID only if it can start over",
			"a snapshot; it is blank; yields = true; candidate with another ID = another cluster"},
		{"a server with data refuses a blank sender",
			"a command; the sender is blank; candidate with our ID = the sender has none; leader with our ID = the sender has none"},
		{"with another ID, that sender is probably of another cluster",
			"a command; the sender is blank; leader with another ID = probably belongs to another cluster"},
		{"a blank candidate that is behind is left to lose the vote",
			"a command; the sender is blank; the sender is behind; candidate with our ID = ok"},
		{"a snapshot alone refuses a blank sender only if it may be a survivor's",
			"a snapshot; the sender is blank; leader with our ID = ok; it is unconfirmed; leader with our ID = the sender has none"},
		{"the rules need a recovery",
			"no recovery; yields = false; a command; the sender is blank; candidate with another ID = ok; leader with no ID = ok"},
		{"the rules end with an entry since the recovery, and a confirmed snapshot",
			`a command; a snapshot; an entry since; the sender is blank; leader with our ID = ok;
			it is unconfirmed; leader with our ID = the sender has none`},
	})
}

// The following tests are about snapshots that the FSM refuses or has not restored yet, in a
// running node and at its next start.

// durableFSM keeps its state across crashes, as Config.NoSnapshotRestoreOnStart requires. It
// applies no entry twice, and a refused snapshot leaves it unchanged.
type durableFSM struct {
	journal
	last    uint64
	refuses int // number of snapshots that the FSM will refuse
}

func (f *durableFSM) Apply(e *Log) any {
	if e.Index <= f.last {
		return nil
	}
	f.last = e.Index
	return f.journal.Apply(e)
}

func (f *durableFSM) Restore(rc io.ReadCloser) error {
	if f.refuses > 0 {
		f.refuses--
		return errors.New("refused")
	}
	f.last = 0 // All entries from now on are newer than the snapshot.
	return f.journal.Restore(rc)
}

// A snapshot that the FSM has refused may remain the newest one in the store. When the node
// restarts, it never assumes that the FSM has restored this snapshot, whatever has happened since
// the refusal.
func TestRefusedSnapshotIsNotTakenForRestored(t *testing.T) {
	for _, tt := range []struct {
		name    string
		refuses int
		between func(s *stage, n3 *simNode)
	}{
		{"a start in between", 1, func(s *stage, n3 *simNode) {
			n3.crash()
			must(t, n3.start())
			s.run(nil)
		}},
		{"a crash before a newer one is visible", 1, func(s *stage, n3 *simNode) {
			s.node("n1").apply("y")
			s.run(nil)
			s.node("n1").snapshot()
			s.run(nil)
			s.do([]string{"fail", "n3", "close", "crash", "1"})
			s.do([]string{"wait", "5s", "n1"})
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := newStage(t)
			fsm := &durableFSM{}
			s.newFSM = func(n *simNode) FSM {
				if n.id == "n3" {
					return fsm
				}
				return n.fsm
			}
			conf := s.conf
			s.conf = func(id ServerID) *Config {
				c := conf(id)
				c.NoSnapshotRestoreOnStart = id == "n3"
				return c
			}
			s.do([]string{"option", "trailing=1"})
			s.do([]string{"cluster", "3"})
			s.do([]string{"lead", "n1"})
			n1, n3 := s.node("n1"), s.node("n3")
			n3.snapshot() // The log of n3 is based on this snapshot.
			s.run(nil)
			s.do([]string{"cut", "n3"})
			for i := range 4 {
				n1.apply(fmt.Sprint("x", i))
				s.run(nil)
			}
			n1.snapshot()
			s.run(nil)
			fsm.refuses = tt.refuses
			s.do([]string{"heal"})
			for len(n3.disk.snaps) < 2 {
				s.do([]string{"wait", "50ms", "n1"})
			}
			tt.between(s, n3)
			if n3.raft != nil {
				n3.crash()
			}
			must(t, n3.start())
			s.do([]string{"lead", "n2"}) // n2 has the whole log, so it sends no snapshot.
			s.do([]string{"wait", "1s", "n2"})
			if want := n1.fsm.cmds; n3.raft.appliedIndex() != n1.raft.appliedIndex() || !slices.Equal(fsm.cmds, want) {
				t.Errorf("n3 has applied %d of %d, and has %q instead of %q", n3.raft.appliedIndex(), n1.raft.appliedIndex(), fsm.cmds, want)
			}
		})
	}
}

// spoiltFSM is an FSM whose state is garbage after it has refused a snapshot.
type spoiltFSM struct {
	journal
	refuses int
}

func (f *spoiltFSM) Restore(rc io.ReadCloser) error {
	if f.refuses > 0 {
		f.refuses--
		f.cmds = []string{"spoilt"}
		return errors.New("refused")
	}
	return f.journal.Restore(rc)
}

// behind returns a cluster in which n3 lacks entries that the leader n1 has only in a snapshot. If
// own is set, n3 has an older snapshot of its own.
func behind(t *testing.T, fsm FSM, own bool) (s *stage, n3 *simNode) {
	s = newStage(t)
	s.newFSM = func(n *simNode) FSM {
		if n.id == "n3" {
			return fsm
		}
		return n.fsm
	}
	s.do([]string{"cluster", "3"})
	s.do([]string{"lead", "n1"})
	n1, n3 := s.node("n1"), s.node("n3")
	n1.apply("a")
	s.run(nil)
	s.do([]string{"wait", "50ms", "n1"})
	if own {
		n3.snapshot()
		s.run(nil)
	}
	s.do([]string{"cut", "n3"})
	for i := range 4 {
		n1.apply(fmt.Sprint("x", i))
		s.run(nil)
	}
	n1.snapshot()
	s.run(nil)
	s.do([]string{"heal"})
	return s, n3
}

// The FSM refuses a snapshot at startup, and there is no older one. Nothing from the failed restore
// stays in the FSM, and the node replays the log from the beginning.
func TestFirstSnapshotRefusedAtStart(t *testing.T) {
	fsm := &spoiltFSM{}
	s, n3 := behind(t, fsm, false)
	n3.holdFSM = true
	for len(n3.disk.snaps) == 0 {
		s.do([]string{"wait", "50ms", "n1"})
	}
	n3.crash()
	fsm.cmds, fsm.refuses = nil, 1 // The FSM is in memory, so the crash has erased it.
	must(t, n3.start())
	s.do([]string{"lead", "n2"}) // n2 has the whole log, so it sends no snapshot.
	s.do([]string{"wait", "1s", "n2"})
	if want := s.node("n2").fsm.cmds; !slices.Equal(fsm.cmds, want) {
		t.Errorf("n3 has %q instead of %q", fsm.cmds, want)
	}
}

// A store may delete the snapshot that the log is based on to make room for snapshots that the FSM
// then refuses. The server refuses to start after that. If it started, it would forget acknowledged
// entries, and could vote for a candidate that lacks them.
func TestNoStartWithoutBase(t *testing.T) {
	fsm := &spoiltFSM{}
	s, n3 := behind(t, fsm, true)
	own := n3.disk.snaps[0]
	fsm.refuses = 100
	for n3.disk.snaps[0] == own {
		s.do([]string{"wait", "50ms", "n1"})
	}
	n3.crash()
	if err := n3.start(); !errors.Is(err, errNoUsableSnapshot) {
		t.Errorf("the start returned %v, want errNoUsableSnapshot", err)
	}
	fsm.refuses = 0
	must(t, n3.start())
	if n3.raft.appliedIndex() != 7 {
		t.Errorf("applied %d, want 7", n3.raft.appliedIndex())
	}
}

// copyless is an FSM that cannot take snapshots, so its state cannot be saved before a restore.
type copyless struct{ *spoiltFSM }

func (copyless) Snapshot() (FSMSnapshot, error) { return nil, errors.New("no snapshot") }

// A follower's FSM refuses a snapshot and loses its state in the process. If the follower has no
// other snapshot, it retries the refused one. Waiting for a new snapshot would not help: the
// follower's log is complete, so the next leader would send none.
func TestRefusedSnapshotIsTriedAgain(t *testing.T) {
	for name, ownSnapshot := range map[string]bool{"the store no longer has its own": true, "there was none": false} {
		t.Run(name, func(t *testing.T) {
			fsm := &spoiltFSM{}
			s, n3 := behind(t, copyless{fsm}, false)
			if ownSnapshot {
				s, n3 = behind(t, fsm, true)
			}
			before := slices.Clone(n3.disk.snaps)
			for fsm.refuses = 100; len(n3.disk.snaps) == 0 || len(before) > 0 && n3.disk.snaps[0] == before[0]; {
				s.do([]string{"wait", "50ms", "n1"})
			}
			s.do([]string{"lead", "n2"}) // n2 has the whole log, so it sends no snapshot.
			fsm.refuses = 2
			if ownSnapshot { // n3 must recover from its own store, without any leader.
				s.do([]string{"cut", "n3"})
				for range 6 * restoreRetry / time.Second {
					s.do([]string{"wait", "1s", "n3"})
				}
				if n3.raft.fsmWork.isStateUnknown() {
					t.Error("n3 has not tried the refused snapshot again")
				}
				s.do([]string{"heal"})
			}
			for range 6 * restoreRetry / (50 * time.Millisecond) {
				s.do([]string{"wait", "50ms", "n2"})
				s.do([]string{"tick", "n3"})
			}
			if want := s.node("n2").fsm.cmds; !slices.Equal(fsm.cmds, want) {
				t.Errorf("n3 has %q instead of %q", fsm.cmds, want)
			}
		})
	}
}

// Some FSMs keep their state in a file, and a restore replaces that file with the received
// snapshot. A node with such an FSM starts correctly after a crash right after a restore. The only
// snapshot that the store lists is then the FSM's own state file. The node cannot restore that
// snapshot, and does not need to.
func TestRestoredStateIsListed(t *testing.T) {
	fsm := &durableFSM{}
	s, n3 := behind(t, fsm, true)
	conf := s.conf
	s.conf = func(id ServerID) *Config {
		c := conf(id)
		c.NoSnapshotRestoreOnStart = true
		return c
	}
	n3.holdFSM = true
	for len(n3.disk.snaps) < 2 {
		s.do([]string{"wait", "50ms", "n1"})
	}
	s.do([]string{"fail", "n3", "set", "crash", "1"})
	n3.release()
	s.run(nil)
	if n3.raft != nil || len(fsm.cmds) != 5 {
		t.Fatalf("no crash after the restore; the FSM has %q", fsm.cmds)
	}
	state := n3.disk.snaps[1].meta
	state.ID = "state"
	n3.disk.state = func() *SnapshotMeta { return &state }
	must(t, n3.start())
	if n3.raft.appliedIndex() != state.Index {
		t.Errorf("applied %d, want %d", n3.raft.appliedIndex(), state.Index)
	}
}

// If an FSM refuses a snapshot and the rollback fails too, the FSM's state is garbage. If the FSM
// then refuses another snapshot, the node must not roll back to a saved copy of that garbage.
func TestSpoiltStateIsNotPutBack(t *testing.T) {
	fsm := &spoiltFSM{}
	s, n3 := behind(t, fsm, false)
	for _, refuses := range []int{2, 1} {
		for fsm.refuses = refuses; fsm.refuses > 0; {
			s.do([]string{"wait", "50ms", "n1"})
		}
	}
	s.do([]string{"lead", "n2"}) // n2 has the whole log, so it sends no snapshot.
	s.do([]string{"wait", "1s", "n2"})
	if n3.raft.appliedIndex() > 3 && fsm.cmds[0] == "spoilt" {
		t.Errorf("n3 has applied %d, and has %q", n3.raft.appliedIndex(), fsm.cmds)
	}
}

// A store that retains only one snapshot keeps the old one until the FSM has accepted the new one.
func TestRevocableSinkKeepsTheOldSnapshot(t *testing.T) {
	for name, s := range map[string]SnapshotStore{"file": openSnapshots(t, t.TempDir(), 1), "memory": NewInmemSnapshotStore()} {
		t.Run(name, func(t *testing.T) {
			if _, err := putSnapshot(s, 5); err != nil {
				t.Fatal(err)
			}
			for _, tt := range []struct {
				index uint64
				good  bool
				want  string
			}{
				{9, false, "[9 5] [5]"},
				{7, true, "[7 5] [7]"},
				{8, false, "[8 7] [7]"},
			} {
				sink, err := s.Create(1, tt.index, 1, oneVoter, 1, addrTransport{})
				must(t, err)
				_, err = sink.Write(snapshotContent(tt.index))
				must(t, err)
				must(t, closeRevocably(sink))
				during := indexes(t, s)
				must(t, checkSnapshots(s, tt.index))
				must(t, sink.Close()) // Close has no further effect after closeRevocably.
				must(t, sink.(revocableSink).keepOrRevoke(tt.good))
				if got := during + " " + indexes(t, s); got != tt.want {
					t.Errorf("snapshot %d, good=%v: %s, want %s", tt.index, tt.good, got, tt.want)
				}
			}
			if f, ok := s.(*FileSnapshotStore); ok && len(names(t, f.files.Dir)) != 1 {
				t.Errorf("left behind: %v", names(t, f.files.Dir))
			}
		})
	}
}

// invertingSink stands for a user's sink that embeds FileSnapshotSink to compress or encrypt the
// data.
type invertingSink struct {
	*FileSnapshotSink
	closed bool
}

func (s *invertingSink) Write(p []byte) (int, error) {
	inverted := bytes.Clone(p)
	for i := range inverted {
		inverted[i] ^= 0xff
	}
	return s.FileSnapshotSink.Write(inverted)
}

func (s *invertingSink) Close() error {
	s.closed = true
	return s.FileSnapshotSink.Close()
}

// If a user's sink embeds FileSnapshotSink, the library calls the user's Write and Close, and not
// the inherited methods that would bypass them.
func TestSinkThatEmbedsOne(t *testing.T) {
	store := openSnapshots(t, t.TempDir(), 1)
	inner, err := store.Create(1, 5, 1, oneVoter, 1, addrTransport{})
	must(t, err)
	sink := &invertingSink{FileSnapshotSink: inner.(*FileSnapshotSink)}
	for _, write := range []func(SnapshotSink, io.Reader) (int64, error){
		copyState, // A node receives and restores snapshots this way.
		// FSMs persist snapshots this way.
		func(sink SnapshotSink, r io.Reader) (int64, error) { return io.Copy(sink, r) },
	} {
		_, err := write(sink, struct{ io.Reader }{strings.NewReader("ab")})
		must(t, err)
	}
	must(t, closeRevocably(sink))
	_, rc, err := store.Open(sink.ID())
	must(t, err)
	got, err := io.ReadAll(rc)
	must(t, errors.Join(err, rc.Close()))
	if want := "\x9e\x9d\x9e\x9d"; string(got) != want || !sink.closed {
		t.Errorf("the snapshot has %q, want %q; Close was called: %v", got, want, sink.closed)
	}
}

func indexes(t *testing.T, s SnapshotStore) string {
	list, err := s.List()
	must(t, err)
	var is []uint64
	for _, meta := range list {
		is = append(is, meta.Index)
	}
	return fmt.Sprint(is)
}

// The snapshot that the log is based on survives any number of refused snapshots, and a restart.
func TestRefusedSnapshotsLeaveTheBase(t *testing.T) {
	fsm := &spoiltFSM{}
	s, n3 := behind(t, fsm, true)
	n3.disk.hasRevocableSinks = true
	fsm.refuses = 4
	for rounds := 0; fsm.refuses > 0; rounds++ {
		if rounds == 1000 {
			t.Fatal("n3 has stopped trying to restore a snapshot")
		}
		s.do([]string{"wait", "50ms", "n1"})
		if fsm.refuses == 1 {
			// Keep the leader from sending another snapshot, which the FSM would accept.
			s.do([]string{"cut", "n3"})
		}
	}
	n3.crash()
	must(t, n3.start())
	s.do([]string{"heal"})
	s.do([]string{"lead", "n2"}) // n2 has the whole log, so it sends no snapshot.
	s.do([]string{"wait", "1s", "n2"})
	if want := s.node("n2").fsm.cmds; !slices.Equal(fsm.cmds, want) {
		t.Errorf("n3 has %q instead of %q", fsm.cmds, want)
	}
}

// A node takes several snapshots of an unchanged state, and the store removes the older ones. The
// snapshot that the node records as the base of its log must still exist.
func TestBaseOfTheSameState(t *testing.T) {
	s := newStage(t)
	for _, command := range []string{"cluster 1", "lead n1", "apply n1 x", "run", "snapshot n1", "run", "snapshot n1", "run", "snapshot n1", "run"} {
		s.do(strings.Fields(command))
	}
	n := s.node("n1")
	if _, _, err := n.disk.Open(n.raft.base.id); err != nil {
		t.Errorf("the log is based on the snapshot %q, which cannot be opened: %v", n.raft.base.id, err)
	}
}

// complaining is a store whose sinks store the snapshot and then return an error from Close.
type complaining struct {
	SnapshotStore
	err error
}

func (c complaining) Create(version SnapshotVersion, index, term uint64, configuration Configuration, configurationIndex uint64, trans Transport) (SnapshotSink, error) {
	sink, err := c.SnapshotStore.Create(version, index, term, configuration, configurationIndex, trans)
	return complainingSink{sink, c.err}, err
}

type complainingSink struct {
	SnapshotSink
	err error
}

func (s complainingSink) Close() error { return errors.Join(s.SnapshotSink.Close(), s.err) }

// If the snapshot store reports an error but has stored the snapshot anyway, Raft.Restore goes
// ahead. If the restore were abandoned, the next start would find that snapshot and mistake it for
// the result of applying the log up to its index.
func TestRestoreWithAnErrorOfTheStore(t *testing.T) {
	conf := DefaultConfig()
	conf.LocalID, conf.LogOutput = "n1", io.Discard
	conf.HeartbeatTimeout, conf.ElectionTimeout, conf.LeaderLeaseTimeout = 20*time.Millisecond, 20*time.Millisecond, 20*time.Millisecond
	store, snaps := NewInmemStore(), complaining{NewInmemSnapshotStore(), errInjected}
	addr, _ := NewInmemTransport("")
	start := func() (*Raft, *journal) {
		_, trans := NewInmemTransport(addr)
		fsm := new(journal)
		r, err := NewRaft(conf, fsm, store, store, snaps, trans)
		must(t, err)
		<-r.LeaderCh()
		must(t, r.Barrier(0).Error())
		return r, fsm
	}
	_, trans := NewInmemTransport(addr)
	must(t, BootstrapCluster(conf, store, store, snaps, trans, Configuration{Servers: []Server{{ID: "n1", Address: addr}}}))
	r, _ := start()
	must(t, r.Restore(&SnapshotMeta{Version: 1, Size: 1}, strings.NewReader("a"), 0))
	must(t, r.Apply([]byte("b"), 0).Error())
	must(t, r.Shutdown().Error())
	r, fsm := start()
	must(t, r.Shutdown().Error())
	if !slices.Equal(fsm.cmds, []string{"a", "b"}) {
		t.Errorf("after a restart the FSM has %q", fsm.cmds)
	}
}

// If closing a received snapshot fails with an I/O error, the server stops and keeps its log. The
// snapshot may be listed now but gone after a reboot, so the log must not depend on it.
func TestInstallWithABrokenDisk(t *testing.T) {
	s := newStage(t)
	s.do([]string{"cluster", "3"})
	s.do([]string{"lead", "n1"})
	s.node("n1").apply("a")
	s.run(nil)
	n3 := s.node("n3")
	n3.raft.snaps = complaining{n3.disk, syscall.EIO}
	s.do([]string{"deliver", "n1", "n3", "snapshot", "term=2", "last=9@2", "a,b"})
	s.run(nil)
	if n3.raft != nil || n3.disk.entry(1) == nil {
		t.Errorf("n3 still runs: %t, and its log begins with %v", n3.raft != nil, n3.disk.entry(1))
	}
}

// An FSM that has failed to restore a snapshot gets no entries, although they are committed.
func TestBrokenFSMGetsNoEntries(t *testing.T) {
	s := staged(t, "cluster 3")
	n3 := s.node("n3")
	n3.raft.fsmWork.setBroken(errInjected)
	for _, cmd := range []string{"a", "b"} {
		s.node("n1").apply(cmd)
		s.run(nil)
	}
	if n3.raft.commit < 3 || len(n3.fsm.cmds) > 0 {
		t.Errorf("n3 has committed %d entries, and has applied %q", n3.raft.commit, n3.fsm.cmds)
	}
}

func TestRecordItemLines(t *testing.T) {
	at := entryID{7, 2}
	meta := &SnapshotMeta{ID: "a b", Index: 7, Term: 2, Size: 30}
	for line, want := range map[string]recordItem{
		"2-7-99":            {snapshot: "2-7-99"},
		"refused":           {snapshot: "refused"},
		"future 7@2 x":      {snapshot: "future 7@2 x"},
		"closing 7@2":       closingItem(at),
		"refused a b":       refusedItem("a b"),
		"refused refused a": refusedItem("refused a"),
		"listed 7@2 a b":    renamableItem(at, "a b"),
		"failed 7@2 ":       failedByIDItem(at, ""),
		"partial 7@2 any":   failedAtEntryItem(at),
		"whole 7@2 30":      exemptBySizeItem(meta),
		"whole 7@2 30 a b":  exemptByIDItem(meta),
		"whole 7@2 30 ":     {kind: kindExemptByID, entry: at, size: 30},
		"whole 7@2 big":     {kind: kindExemptBySize, entry: at, raw: "whole 7@2 big"},
		"partial 7@2 30":    {kind: kindFailedAtEntry, entry: at, raw: "partial 7@2 30"},
		"listed 07@2 a":     {kind: kindRenamable, entry: at, raw: "listed 07@2 a", lacksEntry: true},
		"closing time":      {kind: kindClosing, raw: "closing time", lacksEntry: true},
	} {
		if got := parseRecordItem(line); got != want || want.String() != line {
			t.Errorf("%q is parsed as %#v, want %#v, which is printed as %q", line, got, want, want)
		}
	}
}

// Every line survives parsing and printing, and so does every item, whatever its snapshot's ID.
func FuzzRecordItem(f *testing.F) {
	for _, text := range []string{"", " ", "a b", "refused a", "closing 1@1", "whole 1@1 +3", "failed 1@", "listed 1@1"} {
		f.Add(text, uint64(7), uint64(2), int64(-1))
	}
	f.Fuzz(func(t *testing.T, text string, index, term uint64, size int64) {
		if got := parseRecordItem(text).String(); got != text {
			t.Errorf("the line %q is stored again as %q", text, got)
		}
		meta, at := &SnapshotMeta{ID: text, Index: index, Term: term, Size: size}, entryID{index, term}
		for _, item := range append(refusalItems(meta), closingItem(at), failedByIDItem(at, text), failedAtEntryItem(at), exemptByIDItem(meta), exemptBySizeItem(meta)) {
			if got := parseRecordItem(item.String()); got != item {
				t.Errorf("%#v is loaded as %#v", item, got)
			}
		}
	})
}

func TestRecordKeepsUnknownLinesInOrder(t *testing.T) {
	const stored = "base\nfuture 2\na\nlisted x\nrefused a\nfuture 1\nmarks 1@1 0@0 0@0 0@0 0"
	store := NewInmemStore()
	must(t, store.Set(keyUnrestored, []byte(stored)))
	editSnapshotRecord(store, func(items recordItems) recordItems {
		return items.replacing(unrestoredItem("a"), closingItem(entryID{7, 2}))
	})
	const want = "base\nfuture 2\nlisted x\nfuture 1\nclosing 7@2\nmarks 1@1 0@0 0@0 0@0 0"
	if got, err := store.Get(keyUnrestored); err != nil || string(got) != want {
		t.Errorf("the record is %q (%v), want %q", got, err, want)
	}
}

// A rejection that arrives late resets a follower's match index. A heartbeat must still reveal that
// the follower has lost what it had acknowledged (R30).
func TestLossIsNoticedAfterAResetOfTheMatchIndex(t *testing.T) {
	s := staged(t, "cluster 3")
	s.do([]string{"beat", "n1"})
	s.do([]string{"run"})
	p := s.node("n1").raft.leadership.members.peer("n3")
	p.progress.Distrust(p.progress.Match)
	s.refuses = func(_ ServerID, cmd any) bool {
		req, ok := cmd.(*AppendEntriesRequest)
		return ok && (req.PrevLogEntry > 0 || len(req.Entries) > 0)
	}
	for _, line := range []string{"cut n2", "wipe n3", "start n3", "beat n1", "run"} {
		s.do(strings.Fields(line))
	}
	if !p.isSuspended() {
		t.Error("the leader counts a voter that has lost its log")
	}
}

// A heartbeat that a voter has answered during its catch-up may arrive after the last acknowledgement.
func TestLateHeartbeatOfARefilledVoterRevealsNoLoss(t *testing.T) {
	p := new(peer)
	p.loss.hearMatch(10)
	p.loss.hearLastIndex(p.lastKnownIndex(), 0)
	had := p.lastKnownIndex()
	p.loss.hearMatch(10)
	if p.loss.hearLastIndex(had, 0) {
		t.Error("the leader takes the same loss for a new one")
	}
}

func TestLeaderRemembersThatAVoterHasAcknowledgedASnapshot(t *testing.T) {
	s := newStage(t).perform("cluster 3", "cut n3", "lead n1", "apply n1 a", "run", "snapshot n1", "run")
	s.refuses = func(to ServerID, cmd any) bool { // nothing follows the snapshot
		_, isAppend := cmd.(*AppendEntriesRequest)
		return isAppend && to == "n3" && s.node("n3").raft.log.snapshotEnd.index > 0
	}
	s.perform("heal", "wait 50ms")
	p := s.node("n1").raft.leadership.members.peer("n3")
	for step := 0; p.progress.Match == 0 && step < 1000; step++ {
		if !s.tick() {
			s.perform("wait 100ms", "tick n1")
		}
	}
	if end := s.node("n3").raft.log.snapshotEnd.index; end == 0 || p.lastKnownIndex() != end {
		t.Errorf("n3 has a snapshot at %d, and the leader expects it to have %d", end, p.lastKnownIndex())
	}
}

// A voter that has lost its log is suspended, unless the other voter has long been silent, so that
// nothing could be committed without the first (R30).
func TestNeededVoterKeepsItsVote(t *testing.T) {
	for _, isLongSilent := range []bool{false, true} {
		s := newStage(t)
		s.do([]string{"cluster", "3"})
		s.do([]string{"lead", "n1"})
		l := s.node("n1").raft.leadership
		wiped, other, longAgo := l.members.peer("n2"), l.members.peer("n3"), l.node.now.Add(-l.node.conf().HeartbeatTimeout)
		l.handleSilentPeer(other, errHeartbeatRefused)
		if isLongSilent {
			other.contact.at = longAgo
		}
		if l.members.mayDemote(wiped) {
			t.Error("n2 may lose its vote, although nothing commits without it")
		}
		l.noteLostEntries(wiped, 2, 0)
		other.contact.at = longAgo // a suspension must last until the leader steps down
		if got := wiped.isSuspended(); got == isLongSilent {
			t.Errorf("n3 has long been silent: %v; n2 is suspended: %v", isLongSilent, got)
		}
	}
}

// A bound server that has a leader lets no outsider without a cluster ID raise its term (rule 8).
func TestBoundServerRefusesOutsiderWithoutID(t *testing.T) {
	member, outsider := serverRef{"n1", "a:1"}, serverRef{"n1", "b:1"}
	members := configEntry{config: Configuration{Servers: []Server{{ID: member.id, Address: member.addr}}}}
	c := clusterIdentity{record: clusterid.Record{Tag: clusterid.New(7).Binding()}}
	for _, tt := range []struct {
		name               string
		from, leader       serverRef
		tag                clusterid.Tag
		raisesTerm, refuse bool
	}{
		{"an outsider", outsider, member, clusterid.None, true, true},
		{"a member", member, outsider, clusterid.None, true, false},
		{"no leader", outsider, serverRef{}, clusterid.None, true, false},
		{"no term", outsider, member, clusterid.None, false, false},
		{"a library without cluster IDs", outsider, member, clusterid.Absent, true, false},
	} {
		if got := c.screenUnknownSender(tt.from, tt.tag, tt.raisesTerm, standing{members: members, leader: tt.leader}); got != tt.refuse {
			t.Errorf("%s: refused is %t, want %t", tt.name, got, tt.refuse)
		}
	}
}

// The server's log is 1@1 2@2 3@2 4@3, and its last command is at index 3.
func TestUnmarkedSoleVoterComparesItsLastCommand(t *testing.T) {
	command := func(term uint64, data string) []*Log { return []*Log{{Index: 3, Term: term, Data: []byte(data)}} }
	for _, tt := range []struct {
		name                 string
		before               []string
		prev                 entryID
		entries              []*Log
		answer               string
		keepsAsking, rejoins bool
	}{
		{"same command", nil, entryID{2, 2}, command(2, "a"), "ok term=9 last=3", false, true},
		{"request after the command", nil, entryID{4, 3}, nil, "no term=9 last=2", true, false},
		{"request before the command", nil, entryID{2, 2}, nil, "ok term=9 last=2", true, false},
		{"earlier conflict", nil, entryID{2, 9}, nil, "contradicts committed entries", false, false},
		{"other term", nil, entryID{2, 2}, command(9, "a"), "contradicts committed entries", false, false},
		{"other command", nil, entryID{2, 2}, command(2, "b"), errLedAlone.Error(), true, false},
		{"busy FSM", []string{"holdfsm n1", "snapshot n1"}, entryID{2, 2}, command(2, "a"), errTooBusyToJoin.Error(), true, false},
		{"snapshot of a later term", []string{"snapshot n1"}, entryID{2, 2}, command(2, "a"), "ok term=9 last=4", false, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := newStage(t).perform("option clusterid=on", "cluster 1", "lead n1", "apply n1 a", "crash n1", "start n1", "lead n1")
			n := s.perform(tt.before...).node("n1").raft
			got := s.answerOf("n1", &AppendEntriesRequest{RPCHeader: headerFrom("n2"), Cluster: uint64(n.currentClusterID()), Term: 9,
				PrevLogEntry: tt.prev.index, PrevLogTerm: tt.prev.term, Entries: tt.entries})
			if !strings.Contains(got, tt.answer) {
				t.Errorf("the answer is %q, want %q", got, tt.answer)
			}
			if asks := n.soleVoterGuard.lastCommand.Index > 0; asks != tt.keepsAsking || n.soleVoterGuard.mustNotLeadAlone() != tt.rejoins || (n.log.last.index == 3) != tt.rejoins {
				t.Errorf("the server keeps asking: %t, is marked: %t, and its log ends at %v", asks, n.soleVoterGuard.mustNotLeadAlone(), n.log.last)
			}
		})
	}
}

func TestUnreadableStoreIsNoEvidenceOfFollowing(t *testing.T) {
	n := staged(t, "cluster 1").perform("apply n1 a", "crash n1", "start n1").node("n1")
	n.raft.stable = &stumblingDisk{n.disk, 1}
	if err := n.raft.soleVoterGuard.inferFollowedLeader(n.raft.hardState.term); !errors.Is(err, syscall.EIO) || n.raft.soleVoterGuard.mustNotLeadAlone() {
		t.Errorf("an unreadable vote gives %v, and the server is marked: %t", err, n.raft.soleVoterGuard.mustNotLeadAlone())
	}
	n.raft.logs = &stumblingDisk{n.disk, 1}
	if n.raft.soleVoterGuard.findLastCommand(); n.raft.soleVoterGuard.lastCommand.Index != 0 {
		t.Error("an unreadable entry counts as the last command")
	}
}

// The server may have acknowledged those entries to the leader of that term.
func TestRejoinKeepsTheWholeTermOfTheLastCommand(t *testing.T) {
	s := newStage(t).perform("option clusterid=on", "cluster 1", "lead n1", "apply n1 a", "crash n1")
	must(t, s.node("n1").disk.StoreLog(&Log{Index: 4, Term: 2, Type: LogBarrier}))
	n := s.perform("start n1", "lead n1").node("n1").raft
	if n.rejoinLeader(serverRef{"n2", addrOf("n2")}); n.log.last != (entryID{4, 2}) {
		t.Errorf("the log ends at %v, want 4@2", n.log.last)
	}
}

func TestSuspensionEndsWithAProof(t *testing.T) {
	// Each letter is one voter besides the leader and the wiped one. That voter has (a)nswered a
	// new heartbeat, has also (s)tored a new entry, answers with a (f)ull log, has answered and is
	// now (c)ut off, is (l)ate, or is (d)own.
	for _, tt := range []struct {
		others            string
		counts, getsEntry bool
	}{
		{"a", true, false},
		{"l", false, false},
		{"d", false, false},
		{"aaa", true, false},
		{"aal", false, false}, // the late voter may be a candidate with the forgotten vote
		{"aad", false, true},
		{"sad", false, false},
		{"ssd", true, false},
		{"afd", true, false}, // no proof can come
		{"scd", false, false},
		{"add", false, false},
		{"ad", false, true},
	} {
		s := newStage(t)
		s.do([]string{"cluster", string(rune('2' + len(tt.others)))})
		s.do([]string{"lead", "n1"})
		l := s.node("n1").raft.leadership
		wiped := l.members.peers[0]
		l.noteLostEntries(wiped, 2, 0)
		if tt.others[0] == 's' {
			l.appendLocal([]*logFuture{newLogFuture(Log{Type: LogCommand})})
			l.node.log.durable = l.node.log.last.index
		}
		for i, state := range tt.others {
			p := l.members.peers[i+1]
			if state != 'l' && state != 'd' {
				p.contact.hear(l.node.now, l.reads.round)
			}
			switch state {
			case 's':
				p.progress.Match = l.node.log.last.index
			case 'f':
				p.health.observedConditions = health.NoEntries
			case 'c', 'd':
				p.contact.at = l.node.now.Add(-2 * l.node.conf().LeaderLeaseTimeout)
			}
		}
		last := l.node.log.last
		if l.advanceSuspensions(); wiped.isSuspended() == tt.counts || (l.node.log.last != last) != tt.getsEntry {
			t.Errorf("%s: the voter is suspended: %t, and the log has grown from %v to %v", tt.others, wiped.isSuspended(), last, l.node.log.last)
		}
	}
}

func TestSuspensionDoesNotComeBack(t *testing.T) {
	l := staged(t, "cluster 3").node("n1").raft.leadership
	first, second := l.members.peers[0], l.members.peers[1]
	l.noteLostEntries(first, 2, 0)
	second.contact.hear(l.node.now, l.reads.round)
	l.advanceSuspensions()
	l.noteLostEntries(second, 2, 0)
	if l.advanceSuspensions(); first.isSuspended() || !second.isSuspended() {
		t.Errorf("the first voter is suspended: %t, and the second: %t", first.isSuspended(), second.isSuspended())
	}
}

func TestHeartbeatOfWipedVoterConfirmsNoRead(t *testing.T) {
	for _, omitsIndex := range []bool{false, true} {
		n := staged(t, "cluster 3").node("n1").raft
		l, p := n.leadership, n.leadership.members.peers[0]
		if omitsIndex {
			p.health.reportedLastIndex = 0
		}
		l.sendHeartbeats()
		beat := p.heartbeats.take()
		n.handleHeartbeatAnswered(heartbeatAnsweredEvent{p.heartbeats, beat, &AppendEntriesResponse{Term: l.term, Success: true}, nil})
		l.confirmReads()
		if isConfirmed := l.reads.confirmed >= beat.round; isConfirmed != omitsIndex {
			t.Errorf("the transport omits the last index: %t; the read is confirmed: %t", omitsIndex, isConfirmed)
		}
	}
}

func TestLeaderWithoutVoteDoesNotKeepTheLastVoterSuspended(t *testing.T) {
	l := staged(t, "cluster 2").perform("hold n2", "change n1 remove n1").node("n1").raft.leadership
	p := l.members.peers[0]
	p.loss.suspension = suspension{firstRound: l.reads.round + 1, leaderLastIndex: l.node.log.last.index, since: l.node.now}
	if l.advanceSuspensions(); p.isSuspended() {
		t.Error("the last voter stays suspended")
	}
}

func TestOverlongConfigurationIsNotReported(t *testing.T) {
	n := staged(t, "cluster 3").node("n2").raft
	req := &AppendEntriesRequest{Term: 2, PrevLogEntry: 2, PrevLogTerm: 2, Capabilities: AsksConfiguration}
	if n.configurationFor(req) == nil {
		t.Error("an ordinary configuration is not reported")
	}
	n.configs.latest().config.Servers[2].Address = ServerAddress(strings.Repeat("x", maxPeersLength))
	if got := n.configurationFor(req); got != nil {
		t.Errorf("the answer has %d bytes, which the leader would refuse", len(got))
	}
}

// A follower may list the non-voter as a voter, at an address where nobody answers (R44).
func TestNonvoterInContactIsNotGone(t *testing.T) {
	s := staged(t, "cluster 3").perform("add n4", "change n1 add-nonvoter n4")
	l, listed := s.node("n1").raft.leadership, Server{Voter, "n4", "elsewhere"}
	l.voterLists.unlisted = map[Server]*unlistedVoter{listed: {failures: goneAfterFailures}}
	if l.voterLists.isGone(&l.members, listed, l.node.probeUnlistedVoter) {
		t.Error("a non-voter that answers counts as gone")
	}
}

// After a recovery by release 7, a member only offers the cluster's ID.
func TestMemberThatOffersTheIDIsRecognized(t *testing.T) {
	r, own := newLeaseStage(t, "3").node("n1").raft, clusterid.New(2)
	r.wireClusterID.Store(uint64(own.Binding()))
	for tag, isMember := range map[clusterid.Tag]bool{own.Offer(): true, clusterid.New(4).Offer(): false} {
		if err := r.recognize(&ForwardResponse{Cluster: uint64(tag)}, nil); (err == nil) != isMember {
			t.Errorf("with the tag %v and no entry to compare: %v", tag, err)
		}
	}
}

// A sole voter that was deposed while it added a second one protects its state without a time limit.
func TestDeposedSoleVoterCountsAsRunning(t *testing.T) {
	for _, wasAlone := range []bool{false, true} {
		s := newLeaseStage(t, "3")
		r := s.node("n2").raft
		r.election.changeLeader(r.leader, serverRef{}, wasAlone)
		r.leader = serverRef{}
		if r.beginStep(s.now.Add(time.Hour)); r.voterState().isClusterRunning != wasAlone {
			t.Errorf("an hour without a leader, after leading alone: %t", wasAlone)
		}
	}
}

// At the next start a second such snapshot would be mistaken for a recovery (R43).
func TestSoleVoterThatFollowedDoesNotRepeatItsSnapshot(t *testing.T) {
	s := newStage(t).perform("cluster 1", "deliver n2 n1 snapshot term=3 last=9@3 a", "deliver n2 n1 append term=3 prev=9@3 commit=9")
	s.expect(ErrNothingNewToSnapshot.Error(), "snapshot n1", "results")
	s.expect("n1 Follower  term=3", "crash n1", "start n1", "timeout n1", "status n1")
}

// unlistingJournal is an FSM and a store that, like Vault's, does not list a received snapshot.
type unlistingJournal struct {
	*journal
	*simDisk
}

func (unlistingJournal) List() ([]*SnapshotMeta, error) { return nil, nil }

// A start would take the restored state, which such a store lists, for the sink that was being closed.
func TestUnlistedSnapshotIsRestoredOnlyOnceItIsRecorded(t *testing.T) {
	s := newStage(t)
	s.newFSM = func(n *simNode) FSM { return unlistingJournal{n.fsm, n.disk} }
	n := s.perform("cluster 3").node("n2")
	n.disk.fail = func(op string) error {
		if op == "set" && len(n.disk.snaps) > 0 {
			return syscall.ENOSPC
		}
		return nil
	}
	s.perform("deliver n1 n2 snapshot term=2 last=3@2 a", "run")
	if len(n.disk.snaps) != 1 || len(n.fsm.cmds) > 0 {
		t.Errorf("the store has %d snapshots, and the FSM has %q", len(n.disk.snaps), n.fsm.cmds)
	}
	n.disk.fail = nil
	s.expect("refused "+n.disk.snaps[0].meta.ID, "wait 5s n2")
}
