package raft

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft/internal/clusterid"
)

// This file tests the pure decisions of the protocol, by tables.

// naiveQuorum computes quorumValue by its definition: the greatest value that more than half of the
// voters have reached.
func naiveQuorum(values []uint64) (best uint64) {
	for _, v := range values {
		reach := 0
		for _, w := range values {
			if w >= v {
				reach++
			}
		}
		if 2*reach > len(values) {
			best = max(best, v)
		}
	}
	return best
}

func TestQuorumValue(t *testing.T) {
	for _, tt := range []struct {
		values []uint64
		want   uint64
	}{
		{[]uint64{7}, 7},
		{[]uint64{7, 5}, 5}, // With two voters, both are needed.
		{[]uint64{7, 5, 0}, 5},
		{[]uint64{7, 5, 3, 0}, 3},
		{[]uint64{7, 5, 3, 0, 0}, 3},
		{[]uint64{7, 0, 0, 0, 0}, 0},
		{[]uint64{6, 5, 4, 3, 2, 1}, 3},
	} {
		for _, values := range permutations(tt.values) {
			if got := quorumOf(values); got != tt.want {
				t.Errorf("quorumValue(%v) = %d, want %d", values, got, tt.want)
			}
		}
	}
}

func TestQuorumValueAgainstNaive(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 0))
	for range 2000 {
		values := make([]uint64, 1+rng.IntN(9))
		for i := range values {
			values[i] = rng.Uint64N(8)
		}
		if got, want := quorumOf(values), naiveQuorum(values); got != want {
			t.Fatalf("quorumValue(%v) = %d, want %d", values, got, want)
		}
	}
}

func quorumOf(values []uint64) uint64 {
	voters := make([]ServerID, len(values))
	at := map[ServerID]uint64{}
	for i, v := range values {
		voters[i] = ServerID(fmt.Sprint(i))
		at[voters[i]] = v
	}
	return quorumValue(voters, func(id ServerID) uint64 { return at[id] })
}

func permutations(s []uint64) (all [][]uint64) {
	if len(s) == 0 {
		return [][]uint64{nil}
	}
	for i := range s {
		for _, p := range permutations(slices.Concat(s[:i], s[i+1:])) {
			all = append(all, append(p, s[i]))
		}
	}
	return all
}

// quorumSize is the smallest size for which any two quorums have a server in common.
func TestQuorumSize(t *testing.T) {
	for n := 1; n < 20; n++ {
		if q := quorumSize(n); 2*q <= n || 2*(q-1) > n {
			t.Errorf("quorumSize(%d) = %d, which is not the smallest majority", n, q)
		}
	}
}

// The steps of each test case have the form "server:index→commit". The server acknowledges that
// index, and commit is the commit index expected afterwards.
func TestCommitIndex(t *testing.T) {
	for _, tt := range []struct {
		name   string
		voters string
		start  uint64 // the first index of the leader's term
		steps  string
	}{
		{"majority of three", "a b c", 1, "a:1→0 b:1→1 c:1→1"},
		{"a single voter commits alone", "a", 1, "a:1→1 a:4→4"},
		{"of two, both are needed", "a b", 1, "a:3→0 b:2→2 b:9→3"},
		{"of four, three are needed", "a b c d", 1, "a:3→0 b:3→0 c:3→3"},
		{"the slowest does not matter", "a b c", 1, "a:9→0 b:9→9 c:2→9"},
		{"what is committed stays so", "a b c", 1, "a:5→0 b:5→5 b:3→5 a:4→5"},
		{"other servers do not count", "a b c", 1, "x:5→0 y:5→0 a:5→0 z:5→0"},
		{"an older term is not counted", "a b c", 10, "a:9→0 b:9→0 c:9→0"},
		{"the own term commits the older", "a b c", 10, "a:9→0 b:9→0 a:10→0 b:10→10"},
		// This is Figure 8 of the Raft paper. Entry 2, of an older term, is on three of five
		// servers, but may still be overwritten until a majority has the leader's own entry 3.
		{"Figure 8", "a b c d e", 3, "a:2→0 b:2→0 c:2→0 a:3→0 b:3→0 c:3→3"},
		{"nobody votes", "", 1, "a:5→0"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var voters []ServerID
			for id := range strings.FieldsSeq(tt.voters) {
				voters = append(voters, ServerID(id))
			}
			match, commit := map[ServerID]uint64{}, uint64(0)
			for step := range strings.FieldsSeq(tt.steps) {
				ack, want, _ := strings.Cut(step, "→")
				id, index, _ := strings.Cut(ack, ":")
				match[ServerID(id)] = parseUint(t, index)
				commit = commitIndex(voters, func(id ServerID) uint64 { return match[id] }, tt.start, commit)
				if commit != parseUint(t, want) {
					t.Fatalf("after %s: commit index %d, want %s", ack, commit, want)
				}
			}
		})
	}
}

// parseCandidate parses a candidate. "a" is server a at the address "addr-a", and "a@addr-b" is
// that server at another address. "@addr-a" has no ID, like hashicorp/raft servers before protocol
// version 3.
func parseCandidate(s string) serverRef {
	id, addr, ok := strings.Cut(s, "@")
	if !ok {
		addr = "addr-" + id
	}
	return serverRef{ServerID(id), ServerAddress(addr)}
}

// parseQuestion parses a vote request of the form "candidate term last". A trailing "transfer"
// means that the leader asked the candidate to campaign.
func parseQuestion(t *testing.T, s string) voteRequest {
	t.Helper()
	f := strings.Fields(s)
	return voteRequest{
		term:       parseUint(t, f[1]),
		from:       parseCandidate(f[0]),
		last:       parseID(t, f[2]),
		isTransfer: len(f) > 3 && f[3] == "transfer",
	}
}

func TestVote(t *testing.T) {
	// The voter is in term 5, and its log ends with entry 8 of term 4. Servers a, b and c are
	// voters, n is a non-voter, and x is not in the configuration.
	base := voterState{hardState: hardState{term: 5}, last: entryID{8, 4}, config: Configuration{[]Server{
		{Voter, "a", "addr-a"}, {Voter, "b", "addr-b"}, {Voter, "c", "addr-c"}, {Nonvoter, "n", "addr-n"},
	}}}
	votedFor := func(s string) voterState { v := base; v.hardState.vote = parseCandidate(s); return v }
	leader := func(s string) voterState { v := base; v.leader = parseCandidate(s); return v }
	promising := leader("b")
	promising.hasLeasePromise = true
	justStarted := base
	justStarted.hasJustStarted = true
	unconfigured := base
	unconfigured.config = Configuration{}

	const (
		granted = "granted"
		adopted = "granted, term adopted"
		longer  = "our last index is greater"
		newer   = "our last term is greater"
		led     = "we have a leader"
		voted   = "already voted"
		bound   = "a leader may read by our promise"
		outside = "node is not a voter"

		unlisted = "it is not at its listed address, and we may be about to hear a leader"
	)
	for _, tt := range []struct {
		name     string
		voter    voterState
		question string
		vote     string
		preVote  string
	}{
		// The candidate's log must be at least as up to date as the voter's (§5.4.1 of the Raft
		// paper).
		{"same log", base, "a 5 8@4", granted, granted},
		{"longer log", base, "a 5 9@4", granted, granted},
		{"shorter log of a newer term", base, "a 5 1@5", granted, granted},
		{"shorter log", base, "a 5 7@4", longer, longer},
		{"longer log of an older term", base, "a 5 99@3", newer, newer},

		// An older term is rejected, and a newer one is adopted (§5.1 of the Raft paper).
		{"older term", base, "a 4 99@4", "stale term", "stale term"},
		{"newer term", base, "a 6 8@4", adopted, granted},
		{"newer term, shorter log", base, "a 6 7@4", longer + ", term adopted", longer},

		// A server votes once per term (R1), and a pre-vote does not count as a vote.
		{"voted for another", votedFor("b"), "a 5 8@4", voted, granted},
		{"voted for another in an older term", votedFor("b"), "a 6 8@4", adopted, granted},
		{"asked again", votedFor("a"), "a 5 8@4", granted, granted},
		{"asked again with a shorter log", votedFor("a"), "a 5 7@4", longer, longer},
		{"asked again from another address", votedFor("a"), "a@addr-z 5 8@4", voted, granted},
		{"a recycled address", votedFor("b@addr-a"), "a 5 8@4", voted, granted},
		{"asked again without an ID", votedFor("a"), "@addr-a 5 8@4", granted, granted},
		{"another address without an ID", votedFor("a"), "@addr-b 5 8@4", voted, granted},
		{"voted for an address, it asks", votedFor("@addr-a"), "a 5 8@4", granted, granted},
		{"voted for an address, another asks", votedFor("@addr-b"), "a 5 8@4", voted, granted},

		// A voter with a live leader refuses the vote (§4.2.3 of the dissertation), and does not
		// adopt the term either (R7).
		{"leader alive", leader("b"), "a 6 8@4", led, led},
		{"leader alive, newer log", leader("b"), "a 6 99@5", led, led},
		{"leader alive, older term", leader("b"), "a 4 8@4", "stale term", "stale term"},
		{"the leader asks itself", leader("a"), "a 6 8@4", adopted, granted},
		{"a copy of the leader", leader("a"), "a@addr-z 6 8@4", led, led},
		{"a machine that the leader has replaced", leader("a"), "a@addr-z 6 7@4", led, led},
		{"a copy asks just after a start", justStarted, "a@addr-z 6 8@4", unlisted, unlisted},
		{"a member asks just after a start", justStarted, "a 6 8@4", adopted, granted},
		{"leader known by address asks", leader("@addr-a"), "a 6 8@4", adopted, granted},
		{"another behind the leader's address", leader("b@addr-a"), "a 6 8@4", led, led},
		{"transfer", leader("b"), "a 6 8@4 transfer", adopted, granted},
		// No leader would transfer to a non-voter.
		{"transfer to a nonvoter", leader("b"), "n 6 99@5 transfer", led, led},
		{"transfer to a stranger", leader("b"), "x 6 99@5 transfer", led, led},
		{"transfer to a stranger at a voter's address", leader("b"), "x@addr-a 6 99@5 transfer", led, led},
		// A voter that has promised not to vote during a lease refuses every candidate, even its
		// own leader, and even if that leader is gone (R20).
		{"promised", promising, "a 6 99@5", bound, bound},
		{"promised, transfer", promising, "a 6 8@4 transfer", bound, bound},
		{"promised, the leader asks", promising, "b 6 8@4", bound, bound},
		{"promised before a restart", voterState{hardState: base.hardState, last: base.last, hasLeasePromise: true}, "a 6 8@4", bound, bound},
		{"promised, older term", promising, "a 4 8@4", "stale term", "stale term"},
		{"transfer with a shorter log", leader("b"), "a 6 7@4 transfer", longer + ", term adopted", longer},

		// A candidate that is not a known voter needs a strictly newer log, but its term is adopted
		// in any case (R9).
		{"nonvoter, same log", base, "n 6 8@4", outside + ", term adopted", outside},
		{"nonvoter, longer log", base, "n 6 9@4", adopted, granted},
		{"nonvoter, newer last term", base, "n 6 2@5", adopted, granted},
		{"stranger, same log", base, "x 5 8@4", outside, outside},
		{"stranger, longer log", base, "x 5 9@4", granted, granted},
		{"stranger, shorter log", base, "x 6 7@4", longer + ", term adopted", longer},
		{"stranger at a voter's address", base, "x@addr-a 5 8@4", outside, outside},
		{"voter without an ID", base, "@addr-a 5 8@4", granted, granted},
		{"stranger without an ID", base, "@addr-x 5 8@4", outside, outside},
		{"nonvoter without an ID", base, "@addr-n 5 8@4", outside, outside},
		{"no configuration", unconfigured, "x 5 8@4", granted, granted},
		{"no configuration, shorter log", unconfigured, "x 5 7@4", longer, longer},
	} {
		t.Run(tt.name, func(t *testing.T) {
			q := parseQuestion(t, tt.question)
			if got := tt.voter.decideVote(q).String(); got != tt.vote {
				t.Errorf("vote: %s, want %s", got, tt.vote)
			}
			if got := tt.voter.decidePreVote(q).String(); got != tt.preVote {
				t.Errorf("pre-vote: %s, want %s", got, tt.preVote)
			}
		})
	}
}

// A log is written as the terms of its entries, so "1 1 2" has three entries. Entries in brackets
// are compacted into a snapshot. A request is written as the leader's log, with a slash before the
// first entry that is sent.
func TestPlanAppend(t *testing.T) {
	for _, tt := range []struct {
		log    string
		commit uint64 // the follower's commit index
		req    string
		leader uint64 // the leader's commit index
		want   string
	}{
		{"", 0, "/ 1 1", 0, "append 1..2 match 2 commit 0"},
		{"", 0, "/", 0, "match 0 commit 0"},
		{"1 1", 0, "1 1 / 1", 2, "append 3..3 match 3 commit 2"},
		{"1 1", 0, "1 1 /", 2, "match 2 commit 2"},
		{"1 1", 0, "1 1 / 2 2", 9, "append 3..4 match 4 commit 4"},
		{"1", 0, "1 1 1 / 1", 0, "mismatch"},
		{"", 0, "1 /", 0, "mismatch"},
		{"1 1 3", 0, "1 1 2 / 2", 0, "mismatch"},
		{"1 1 3", 2, "1 1 2 / 2", 0, "mismatch"},

		// On a conflict, the log is truncated from the first entry that differs, and no earlier.
		{"1 1", 0, "1 / 2 2", 0, "truncate 2 append 2..3 match 3 commit 0"},
		{"1 1 1", 0, "1 / 1 2", 0, "truncate 3 append 3..3 match 3 commit 0"},
		{"1 1 1 1", 1, "1 / 2", 2, "truncate 2 append 2..2 match 2 commit 2"},
		{"1 1 1", 0, "/ 2", 0, "truncate 1 append 1..1 match 1 commit 0"},

		// Late and repeated requests truncate nothing.
		{"1 1 1", 0, "1 / 1", 0, "match 2 commit 0"},
		{"1 1 1", 0, "/ 1 1 1", 0, "match 3 commit 0"},
		{"1 1 1", 0, "1 / 1 1 1", 0, "append 4..4 match 4 commit 0"},
		{"1 1 2", 3, "/ 1", 1, "match 1 commit 1"},

		// Entries after the last matching one may come from a deposed leader, so the follower does
		// not commit them (R3).
		{"1 1 1", 0, "1 /", 3, "match 1 commit 1"},
		{"1 1 1", 0, "1 / 1", 3, "match 2 commit 2"},
		{"1 1 1", 0, "/", 3, "match 0 commit 0"},

		// If a request conflicts with a committed entry, planAppend reports a
		// "contradiction".
		{"1 1 1", 3, "1 / 2", 3, "contradiction"},
		{"1 1 1", 2, "1 / 1 2", 3, "truncate 3 append 3..3 match 3 commit 3"},
		{"1 1 1", 3, "1 2 /", 3, "contradiction"},
		{"1 1 1", 3, "1 1 2 /", 3, "contradiction"},
		{"1 1 1", 3, "1 1 1 2 /", 3, "mismatch"}, // The leader may just be ahead.

		// After a failed write the log may end below the commit index.
		{"1 1", 4, "1 1 / 1 1", 4, "append 3..4 match 4 commit 4"},
		{"1 1", 4, "1 1 1 /", 4, "mismatch"},

		// Compacted entries are committed, so the leader must have the same ones.
		{"[1 1 1] 1", 3, "1 / 1", 4, "match 2 commit 2"},
		{"[1 1 1] 1", 3, "/", 4, "match 0 commit 0"},
		{"[1 1 1] 1", 3, "1 / 1 1", 4, "match 3 commit 3"},
		{"[1 1 1] 1", 3, "1 / 1 1 1 1", 5, "append 5..5 match 5 commit 5"},
		{"[1 1 1] 1", 3, "1 / 1 1 2", 4, "truncate 4 append 4..4 match 4 commit 4"},
		{"[1 1 1]", 3, "1 1 1 / 2", 4, "append 4..4 match 4 commit 4"},
		{"[1 1 1]", 3, "1 1 2 / 2", 4, "contradiction"},
		// The leader has a different entry at the snapshot's index.
		{"[1 1 1] 1", 3, "1 / 1 2 2", 4, "contradiction"},
		{"[1 1 1] 1", 3, "1 1 / 2", 4, "contradiction"},
		{"[1 1 1]", 3, "1 1 1 1 / 1", 4, "mismatch"},
		{"[1 1 1]", 3, "1 / 2", 4, "contradiction"}, // Terms never decrease along a log.
		{"[1 1 1]", 3, "1 2 /", 4, "contradiction"},
	} {
		t.Run(fmt.Sprintf("%s,%d|%s,%d", tt.log, tt.commit, tt.req, tt.leader), func(t *testing.T) {
			log := logWithTerms(t, tt.log)
			before := fmt.Sprint(log)
			if got := planAppend(log, tt.commit, requestWithTerms(t, tt.req, tt.leader)).String(); got != tt.want {
				t.Errorf("planAppend: %s, want %s", got, tt.want)
			}
			if fmt.Sprint(log) != before {
				t.Error("planAppend changed the log")
			}
		})
	}
}

// For any pair of logs that Raft allows (§5.3 of the paper), an accepted request makes the logs
// equal up to the match index. The request never truncates committed entries, and drops later
// entries only on a conflict.
func TestPlanAppendProperty(t *testing.T) {
	for seed := range uint64(3000) {
		rng := rand.New(rand.NewPCG(seed, 0))
		common := growingTerms(rng, rng.IntN(6), 1)
		leader := append(slices.Clone(common), growingTerms(rng, rng.IntN(6), 10)...)
		ours := append(slices.Clone(common), growingTerms(rng, rng.IntN(6), 20)...)
		commit := rng.Uint64N(uint64(len(common)) + 1)
		floor := rng.Uint64N(commit + 1)
		from := rng.IntN(len(leader) + 1)
		to := from + rng.IntN(len(leader)-from+1)

		log := logOf(entriesOf(ours))
		log.snapshotEnd = entryID{commit, termAt(ours, commit)}
		log.compact(floor)
		req := appendRequest(entriesOf(leader[:to]), from, rng.Uint64N(12))
		plan := planAppend(log, commit, req)
		name := fmt.Sprintf("seed %d: log %v commit %d floor %d, leader %v sends %d..%d: %v", seed, ours, commit, floor, leader, from+1, to, plan)

		if want := from <= len(common); (plan.consistency == fits) != want || plan.consistency == contradiction {
			t.Fatal(name)
		}
		if plan.consistency != fits {
			continue
		}
		if plan.truncate > 0 && plan.truncate <= commit {
			t.Fatalf("%s: truncates what is committed", name)
		}
		after := slices.Clone(ours)
		if plan.truncate > 0 {
			after = after[:plan.truncate-1]
		}
		for _, e := range plan.entries {
			if e.Index != uint64(len(after))+1 {
				t.Fatalf("%s: entry %d after %d", name, e.Index, len(after))
			}
			after = append(after, e.Term)
		}
		if plan.match != uint64(to) || !slices.Equal(after[:to], leader[:to]) {
			t.Fatalf("%s: log is %v", name, after)
		}
		if to <= len(common) && len(after) != len(ours) {
			t.Fatalf("%s: dropped what did not differ, log is %v", name, after)
		}
		if plan.commit != min(req.LeaderCommitIndex, plan.match) {
			t.Fatalf("%s: the plan has the wrong commit index %d", name, plan.commit)
		}
	}
}

func growingTerms(rng *rand.Rand, n int, term uint64) []uint64 {
	terms := make([]uint64, n)
	for i := range terms {
		term += rng.Uint64N(2)
		terms[i] = term
	}
	return terms
}

func termAt(terms []uint64, index uint64) uint64 {
	if index == 0 {
		return 0
	}
	return terms[index-1]
}

// checkAppend rejects requests that no correct leader sends (R17). Each invalid case has one fault.
func TestCheckAppend(t *testing.T) {
	withType := func(typ LogType) func(*AppendEntriesRequest) {
		return func(r *AppendEntriesRequest) { r.Entries[0].Type = typ }
	}
	for _, tt := range []struct {
		name    string
		term    uint64
		prev    string
		entries string
		change  func(*AppendEntriesRequest)
		want    string // part of the expected error, or "" for a valid request
	}{
		{"first entries", 2, "0@0", "1@1 2@2", nil, ""},
		{"no entries", 2, "4@2", "", nil, ""},
		{"entries of older terms", 9, "4@2", "5@2 6@3 7@9", nil, ""},
		{"every known type", 9, "4@2", "5@2", withType(LogConfiguration), ""},

		{"previous entry of the future", 2, "4@3", "", nil, "PrevLogTerm 3 is higher than the request's term 2"},
		{"entry of the future", 2, "4@2", "5@3", nil, "entry 5 of term 3 follows term 2 in a request of term 2"},
		{"term going back", 5, "4@2", "5@3 6@2", nil, "entry 6 of term 2 follows term 3"},
		{"term going back from the previous entry", 5, "4@3", "5@2", nil, "entry 5 of term 2 follows term 3"},
		{"entry without a term", 5, "0@0", "1@0", nil, "entry 1 of term 0"},
		{"gap", 5, "4@2", "5@2 7@2", nil, "entry 7 follows entry 5"},
		{"gap after the previous entry", 5, "4@2", "6@2", nil, "entry 6 follows entry 4"},
		{"repeated entry", 5, "4@2", "5@2 5@2", nil, "entry 5 follows entry 5"},
		{"descending", 5, "4@2", "5@2 4@2", nil, "entry 4 follows entry 5"},
		{"nil entry", 5, "4@2", "5@2 6@2", func(r *AppendEntriesRequest) { r.Entries[1] = nil }, "entry after 5 is nil"},
		{"nil entry alone", 5, "4@2", "5@2", func(r *AppendEntriesRequest) { r.Entries[0] = nil }, "entry after 4 is nil"},
		{"unknown type", 5, "4@2", "5@2", withType(LogConfiguration + 1), "entry 5 has unknown type 6"},
		{"greatest type", 5, "4@2", "5@2", withType(255), "entry 5 has unknown type 255"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			prev := parseID(t, tt.prev)
			req := &AppendEntriesRequest{Term: tt.term, PrevLogEntry: prev.index, PrevLogTerm: prev.term, Entries: parseEntries(t, tt.entries)}
			if tt.change != nil {
				tt.change(req)
			}
			err := checkAppend(req)
			if tt.want == "" && err != nil || tt.want != "" && (err == nil || !strings.Contains(err.Error(), tt.want)) {
				t.Errorf("checkAppend: %v, want %q", err, tt.want)
			}
		})
	}
}

// planAppend rejects a request whose previous index is the largest uint64, without overflowing.
func TestPlanAppendAtTheLargestIndex(t *testing.T) {
	const most = ^uint64(0)
	for _, entries := range [][]*Log{nil, {{Index: 0, Term: 1}}} {
		req := &AppendEntriesRequest{Term: most, PrevLogEntry: most, PrevLogTerm: 1, LeaderCommitIndex: most, Entries: entries}
		if plan := planAppend(logWithTerms(t, "1 1"), 2, req); plan.consistency != mismatch {
			t.Errorf("with %d entries the plan is %v, want a mismatch", len(entries), plan)
		}
	}
}

// logWithTerms returns a durable log, parsed from the notation of TestPlanAppend.
func logWithTerms(t *testing.T, s string) *raftLog {
	t.Helper()
	below, above, compacted := strings.Cut(strings.TrimPrefix(s, "["), "]")
	log := logOf(termEntries(t, below+above))
	if compacted {
		floor := uint64(len(strings.Fields(below)))
		term, _ := log.term(floor)
		log.snapshotEnd = entryID{floor, term}
		log.compact(floor)
	}
	return log
}

func logOf(entries []*Log) *raftLog {
	log := new(raftLog)
	log.append(entries)
	log.durable = log.last.index
	return log
}

// requestWithTerms returns an AppendEntries request, parsed from the notation of TestPlanAppend.
func requestWithTerms(t *testing.T, s string, commit uint64) *AppendEntriesRequest {
	t.Helper()
	prev, next, _ := strings.Cut(s, "/")
	return appendRequest(termEntries(t, prev+" "+next), len(strings.Fields(prev)), commit)
}

// appendRequest returns a request that skips the given number of the leader's entries and carries
// the rest.
func appendRequest(leader []*Log, prev int, commit uint64) *AppendEntriesRequest {
	req := &AppendEntriesRequest{Term: 99, Entries: leader[prev:], LeaderCommitIndex: commit}
	if prev > 0 {
		req.PrevLogEntry, req.PrevLogTerm = leader[prev-1].Index, leader[prev-1].Term
	}
	return req
}

// termEntries parses a list of terms, such as "1 1 2", into entries with indexes from 1.
func termEntries(t *testing.T, s string) []*Log {
	t.Helper()
	var terms []uint64
	for f := range strings.FieldsSeq(s) {
		terms = append(terms, parseUint(t, f))
	}
	return entriesOf(terms)
}

func entriesOf(terms []uint64) []*Log {
	entries := make([]*Log, len(terms))
	for i, term := range terms {
		entries[i] = &Log{Index: uint64(i) + 1, Term: term}
	}
	return entries
}

// parseEntries parses a list of entries written as index@term, such as "4@2 5@2".
func parseEntries(t *testing.T, s string) (entries []*Log) {
	t.Helper()
	for f := range strings.FieldsSeq(s) {
		id := parseID(t, f)
		entries = append(entries, &Log{Index: id.index, Term: id.term})
	}
	return entries
}

// parseID parses an entry's index and term, written as "8@4".
func parseID(t *testing.T, s string) entryID {
	t.Helper()
	index, term, ok := strings.Cut(s, "@")
	if !ok {
		t.Fatalf("%q is not of the form index@term", s)
	}
	return entryID{parseUint(t, index), parseUint(t, term)}
}

func parseUint(t *testing.T, s string) (n uint64) {
	t.Helper()
	if _, err := fmt.Sscan(s, &n); err != nil {
		t.Fatalf("%q is not a number", s)
	}
	return n
}

// If a request has the previous index 0, planAppend does not treat a non-zero PrevLogTerm as a
// conflict with a committed entry.
func TestPlanAppendIgnoresTermOfIndexZero(t *testing.T) {
	req := &AppendEntriesRequest{Term: 5, PrevLogEntry: 0, PrevLogTerm: 3, Entries: parseEntries(t, "1@1")}
	if err := checkAppend(req); err != nil {
		return // Rejecting the request is also correct.
	}
	if plan := planAppend(new(raftLog), 0, req); plan.consistency == contradiction {
		t.Errorf("accepted by checkAppend, then %v on an empty log", plan)
	}
}

// A candidate without an address gets no vote, because a stored vote identifies the candidate by
// its address.
func TestVoteForNobody(t *testing.T) {
	v := voterState{hardState: hardState{term: 5}, last: entryID{8, 4}, config: Configuration{[]Server{{Voter, "a", "addr-a"}}}}
	for _, from := range []serverRef{{}, {id: "a"}} {
		if b := v.decideVote(voteRequest{term: 6, from: from, last: entryID{9, 4}}); b.granted || b.adoptsTerm {
			t.Errorf("the candidate %+v got %v, want a refusal", from, b)
		}
	}
}

// An answer counts only if it comes from the server that was asked (R26).
func TestIsAnswerOf(t *testing.T) {
	members := Configuration{Servers: []Server{{Voter, "a", "A"}, {Voter, "b", "B"}, {Voter, "C", "C"}}}
	for _, tt := range []struct {
		name  string
		asked Server
		from  ServerID
		want  bool
	}{
		{"itself", Server{Voter, "b", "B"}, "b", true},
		{"another member", Server{Voter, "b", "B"}, "a", false},
		{"a stranger", Server{Voter, "b", "B"}, "x", false},
		{"a server that bears no ID", Server{Voter, "b", "B"}, "", true},
		{"a server known by its address, with its new ID", Server{Voter, "C", "C"}, "c", true},
		{"another member for one known by its address", Server{Voter, "C", "C"}, "a", false},
	} {
		if got := isAnswerOf(tt.asked, tt.from, members); got != tt.want {
			t.Errorf("%s: isAnswerOf = %t, want %t", tt.name, got, tt.want)
		}
	}
}

// growthLimit rejects a large jump in term or index. Each rejection raises the limit by one jump,
// so a value that is sent repeatedly is eventually accepted.
func TestGrowthLimit(t *testing.T) {
	const step = 100
	for _, tt := range []struct {
		name    string
		known   uint64
		claimed uint64
		refused int // number of rejections before the value is accepted
	}{
		{"what is known", 7, 7, 0},
		{"less", 7, 1, 0},
		{"a step", 7, 107, 0},
		{"more than a step", 7, 108, 1},
		{"ten steps and more", 7, 1008, 10},
		{"a step at the end of numbers", math.MaxUint64 - step, math.MaxUint64, 0},
		{"the last number", math.MaxUint64, math.MaxUint64, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var c growthLimit
			refused := 0
			for refused < 99 && !c.admit(tt.known, tt.claimed, step) {
				refused++
			}
			if refused != tt.refused {
				t.Errorf("refused %d times, want %d", refused, tt.refused)
			}
		})
	}
}

// A request may raise a server's term to maxPlausible, the highest term that is considered
// plausible. The server can still start later terms, and the other servers accept those terms.
func TestTermCanGrowBeyondMaxPlausible(t *testing.T) {
	var c growthLimit
	if !c.admit(maxPlausible, maxPlausible+termJump, termJump) || !isPlausibleJump(maxAnswered, maxPlausible+termJump+1, termJump) {
		t.Error("terms just above maxPlausible are rejected")
	}
}

// checkVouched rejects a follower's answer if the last index in the answer is impossible. In each
// test case, the field "had" is the follower's known match index, and "last" is the index that the
// follower reports. The leader's term begins at index 10, and the leader's log ends at index 20.
func TestCheckVouched(t *testing.T) {
	for _, tt := range []struct {
		name      string
		had, last uint64
		ok        bool
	}{
		{"as far as the leader", 20, 20, true},
		{"behind", 12, 15, true},
		{"a dead leader's entries above", 9, 99, true},
		{"more than this leader has written", 10, 21, false},
		{"less than it had", 15, 14, false},
		{"nothing any more", 5, 0, false},
		{"new", 0, 0, true},
	} {
		if err := checkVouched(tt.had, tt.last, 10, 20); (err == nil) != tt.ok {
			t.Errorf("%s: checkVouched had the unexpected result %v", tt.name, err)
		}
	}
}

func TestContradicts(t *testing.T) {
	for _, tt := range []struct {
		log    string
		commit uint64
		id     entryID
		want   bool
	}{
		{"1 2 2", 2, entryID{2, 2}, false},
		{"1 2 2", 2, entryID{2, 1}, true},
		{"1 2 2", 2, entryID{2, 3}, true},
		{"1 2 2", 2, entryID{1, 2}, true},
		{"1 2 2", 2, entryID{3, 3}, false}, // An entry above the commit index may differ.
		{"1 2 2", 2, entryID{9, 2}, false},
		{"1 2 2", 2, entryID{9, 1}, true}, // Terms never decrease along a log.
		{"[1 2 2]", 3, entryID{1, 1}, false},
		{"[1 2 2]", 3, entryID{2, 2}, false},
		{"[1 2 2]", 3, entryID{2, 3}, true},
	} {
		if got := contradicts(logWithTerms(t, tt.log), tt.commit, tt.id); got != tt.want {
			t.Errorf("log %s, commit %d, entry %v: %v", tt.log, tt.commit, tt.id, got)
		}
	}
}

// A node adopts a very high term that it sees in an RPC response, unless the term is close to
// overflowing.
func TestTermOfAnAnswer(t *testing.T) {
	s := newStage(t)
	s.do([]string{"cluster", "3"})
	r := s.node("n1").raft
	if r.adoptTerm(math.MaxUint64) || !r.adoptTerm(maxAnswered) || !r.adoptTerm(maxAnswered+termJump) {
		t.Errorf("the node adopted or rejected the wrong term, and is in term %d", r.hardState.term)
	}
}

// A snapshot with the largest possible index is refused, but one that is merely far ahead is
// accepted.
func TestIndexOfASnapshot(t *testing.T) {
	s := newStage(t)
	s.do([]string{"cluster", "3"})
	r := s.node("n1").raft
	if r.checkIndex(math.MaxUint64) == nil || r.checkIndex(maxPlausible) != nil {
		t.Error("checkIndex must reject MaxUint64 and accept maxPlausible")
	}
}

func (p appendPlan) String() string {
	switch p.consistency {
	case mismatch:
		return "mismatch"
	case contradiction:
		return "contradiction"
	}
	s := ""
	if p.truncate > 0 {
		s += fmt.Sprintf("truncate %d ", p.truncate)
	}
	if n := len(p.entries); n > 0 {
		s += fmt.Sprintf("append %d..%d ", p.entries[0].Index, p.entries[n-1].Index)
	}
	return s + fmt.Sprintf("match %d commit %d", p.match, p.commit)
}

func (b voteDecision) String() string {
	s := b.reason
	if b.granted {
		s = "granted"
	}
	if b.adoptsTerm {
		s += ", term adopted"
	}
	return s
}

// The voter's log ends in term 4. A recovery raises the term by recoveryTermJump, and the candidate
// then only offers its cluster ID. A request with another ID is refused before the vote is decided.
func TestVoteForARecoveredServer(t *testing.T) {
	own := clusterid.New(2)
	three := []Server{{Voter, "a", "addr-a"}, {Voter, "b", "addr-b"}, {Voter, "c", "addr-c"}}
	running := voterState{hardState: hardState{term: 4}, last: entryID{8, 4}, config: Configuration{three}, cluster: own, isClusterRunning: true}
	leaderless, unbound := running, running
	leaderless.isClusterRunning, unbound.cluster = false, 0
	const recovered, ledAlone = 4 + 2*recoveryTermJump, 4 + recoveryTermJump
	for _, tt := range []struct {
		name           string
		voter          voterState
		tag            clusterid.Tag
		term, lastTerm uint64
		isGranted      bool
	}{
		{"a member that has led alone", running, own.Offer(), recovered, ledAlone, false},
		{"a member with the cluster's log", running, own.Offer(), recovered, 4, true},
		{"no recovery", running, own.Offer(), 5, 4, true},
		{"a member of a later leader's cluster", running, own.Binding(), ledAlone + 1, ledAlone, true},
		{"a candidate without an ID", running, clusterid.None, recovered, ledAlone, true},
		{"a voter without a leader", leaderless, own.Offer(), recovered, ledAlone, true},
		{"a voter whose ID is not final", unbound, own.Offer(), recovered, ledAlone, true},
	} {
		q := voteRequest{term: tt.term, from: serverRef{"a", "addr-a"}, last: entryID{9, tt.lastTerm}, cluster: tt.tag}
		if b, pre := tt.voter.decideVote(q), tt.voter.decidePreVote(q); b.granted != tt.isGranted || b.adoptsTerm != tt.isGranted || pre.granted != tt.isGranted {
			t.Errorf("%s: the vote is %v, and the pre-vote %v", tt.name, b, pre)
		}
	}
}
