package raft

import (
	"errors"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/storage/logbase"
)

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
				return g.forgetLeaderIfRecovered(base, &baseSearch{listed: []*SnapshotMeta{base}, record: snapshotRecord{Record: logbase.Record{BaseID: "same"}}})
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
