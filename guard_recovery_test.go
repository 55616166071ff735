package raft

import (
	"testing"

	"github.com/hashicorp/raft/internal/clusterid"
)

// This file tests the guards for recoveries.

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
			"it is blank":             func() { g.historyGuard.persistent.noCommandsSnapshot = log.snapshotEnd },
			"it is unconfirmed":       func() { g.historyGuard.snapshotMayBeUncommitted = true },
			"the ID is provisional":   func() { g.cluster.record.Tag = tags["our"].Provisional() },
			"an entry since":          func() { log.last = entryID{6, sender.term} },
			"vote for the sender":     func() { state.term, state.vote = sender.term, sender.from },
			"no recovery":             func() { sender.term = 3 },
			"the sender is blank":     func() { sender.hasNoCommands = true },
			"the sender is behind":    func() { sender.last.index-- },
			"the sender is no member": func() { sender.from = serverRef{"x", "X"} },
			"the sender has moved":    func() { sender.from.addr = "X" },
			"it has been alone":       func() { g.configs.list = []configEntry{{1, configOf("a")}} },
			"listed":                  func() bool { return g.listsLeader(sender.from, sender.term, serverRef{}) },
			"listed beside a leader":  func() bool { return g.listsLeader(sender.from, sender.term, serverRef{"a", "A"}) },
			"candidate with _ ID":     func(id string) error { sender.cluster = tags[id]; return g.checkCandidateAcrossRecovery(sender) },
			"leader with _ ID": func(id string) error {
				req := &AppendEntriesRequest{ID: []byte(sender.from.id), Cluster: uint64(tags[id])}
				return g.checkLeaderAcrossRecovery(sender.term, req, sender.hasNoCommands)
			},
			"backs":           func() bool { return g.backsSurvivor(sender) },
			"blank":           g.hasNoCommands,
			"announces blank": g.announcesNoCommands,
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
		{"a blank server backs a recovered member, whatever its ID",
			"candidate with another ID = ok; backs = true; leader with no ID = ok"},
		{"it does not back an outsider", "the sender is no member; candidate with another ID = another cluster"},
		{"it backs a member at a new address", "the sender has moved; candidate with another ID = ok; backs = true"},
		{"a server that has been alone backs anybody, unless it has data",
			"it has been alone; backs = true; a command; backs = false"},
		{"a leader at a new address counts as listed only while there is no other leader",
			"listed beside a leader = true; the sender has moved; listed = true; listed beside a leader = false"},
		{"without a recovery, a leader needs its listed address", "the sender has moved; no recovery; listed = false"},
		{"it backs nobody once it has an entry since the recovery",
			"an entry since; backs = false; candidate with another ID = another cluster"},
		{"it backs another ID only if it can start over",
			"a snapshot; it is blank; backs = true; candidate with another ID = another cluster"},
		{"a server with data refuses a blank sender",
			"a command; the sender is blank; candidate with our ID = the sender has none; leader with our ID = the sender has none"},
		{"with another ID, that sender is probably of another cluster",
			"a command; the sender is blank; leader with another ID = probably belongs to another cluster"},
		{"a blank candidate that is behind is left to lose the vote",
			"a command; the sender is blank; the sender is behind; candidate with our ID = ok"},
		{"a snapshot alone refuses a blank sender only if it may be a survivor's",
			"a snapshot; the sender is blank; leader with our ID = ok; it is unconfirmed; leader with our ID = the sender has none"},
		{"the rules need a recovery",
			"no recovery; backs = false; a command; the sender is blank; candidate with another ID = ok; leader with no ID = ok"},
		{"the rules end with an entry since the recovery, and a confirmed snapshot",
			`a command; a snapshot; an entry since; the sender is blank; leader with our ID = ok;
			it is unconfirmed; leader with our ID = the sender has none`},
	})
}
