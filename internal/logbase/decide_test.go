package logbase

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// A row describes a stopped server in words, and what is decided for it.
//
//   - record has the stored lines, separated by commas, and the words "base ID [E]", "forced", "doubt"
//     and "earlier" for its other fields.
//   - snapshots are "ID E", separated by commas, and may be followed by damaged, unfinished, failed
//     or members=N.
//   - log has entries, or ranges of them such as 1-5@2. A * marks a configuration.
//   - other has the remaining facts; see setOther. The term is 9 unless it is given.
type row struct {
	rule, name                    string
	record, snapshots, log, other string
	want                          string
}

// Unless a row says otherwise, b is the base, and x is a stray.
var decisions = []row{
	{"base", "an empty server", "", "", "", "", "log alone"},
	{"base", "the first snapshot is used", "base b 3@1", "own 7@1, b 3@1", "4-9@1", "", "restore own"},
	{"base", "while a copy of it is being closed", "base b 9@3, closing 9@3", "b 9@3 failed, old 3@2", "4@2", "", "refuse short b 4@2"},
	{"base", "in the record of an earlier release", "base b, closing 9@3", "b 9@3 failed, old 3@2", "4@2", "", "refuse short b 4@2"},
	{"base", "under a new ID", "base b 5@1, listed 5@1 x, x, refused x", "new 5@1, old 3@1", "1-6@1", "", "restore new"},
	{"base", "not a stray that has its ID", "base b 3@1, listed 7@1 b, b", "b 7@1 damaged, old 3@1", "4@1", "", "restore old"},
	{"base", "not a refused copy", "base b 5@1, x, refused x", "x 5@1, b 5@1", "6@1", "", "restore b"},

	{"pending", "a stored stray is used", "base b 3@1, x", "x 7@1, b 3@1", "4@1", "", "restore stray x"},
	{"pending", "so is one that was being closed", "base b 3@1, closing 7@1", "x 7@1, b 3@1", "4@1", "", "restore stray x"},
	{"pending", "the log need not reach it", "base b 3@1, x", "x 7@1 failed, b 3@1", "4@1", "", "restore b"},
	{"pending", "under a new ID", "base b 3@1, listed 7@1 x, x", "new 7@1, b 3@1", "4@1", "", "restore stray new"},
	{"pending", "the live state is not one that is known by its ID", "x", "live 7@1", "1-4@1", "kept", "keep live"},
	{"pending", "an ID may have a blank", "base b 3@1, x y", "x_y 7@1 failed, b 3@1", "4@1", "", "restore b"},

	{"dropped", "also while a copy is being closed", "base b 3@1, x, refused x, closing 7@1", "x 7@1, b 3@1", "4@1", "", "restore b"},
	{"dropped", "not a later snapshot with its ID", "listed 7@1 x, x, refused x", "x 9@2", "1-9@2", "", "restore x"},

	{"renamed", "the stray has a new ID", "base b 3@1, listed 7@1 x, x, refused x", "new 7@1, b 3@1", "4@2", "", "restore b"},
	{"renamed", "an earlier copy of it", "base b 3@1, listed 7@1 x, x, refused x", "x 7@1, copy 7@1, b 3@1", "4@2", "", "restore b"},
	{"renamed", "a later snapshot is trusted", "listed 7@1 x, x, refused x", "own 7@1, x 7@1", "1-7@1", "", "restore own"},

	{"recovered", "hashicorp/raft has emptied the log", "base b 3@1, listed 7@1 x, x, refused x", "new 7@1, b 3@1", "", "", "restore stray new"},

	{"former terms", "the log and the term are in memory", "", "new 22@1, old 12@2", "", "term=0", "restore new"},
	{"former terms", "the log has the newer one's entry", "", "new 22@1, old 12@2", "13-22@1 23-30@2", "recovery", "restore new"},
	{"former terms", "the log begins after the newer one", "", "new 22@1, old 12@5", "23-30@1 31@9", "", "restore new"},
	{"former terms", "the term is still lower", "", "new 22@1, old 12@5", "", "term=2 recovery", "restore new"},
	{"former terms", "the newer one is the base", "base new 22@1", "new 22@1, old 12@5", "", "", "restore new"},
	{"former terms", "the older one still stands in", "", "new 22@1 failed, old 12@2", "", "term=0", "restore old"},
	{"former terms", "not a backup above a gap", "", "backup 4294967296@1, own 12@2", "", "term=0", "restore own"},
	{"former terms", "not if the log continues the lower one", "base backup 7@1", "backup 7@1, own 5@2", "6-9@2", "term=0 inspection", "restore own"},
	{"former terms", "not if a stale log ends after a backup", "", "backup 7@1, own 5@2", "1-6@1 8@1", "", "restore own"},
	{"former terms", "not without a sign", "", "backup 7@1, own 5@2", "", "", "restore own"},
	{"former terms", "not at one index", "", "backup 7@1, own 7@2", "8@2", "term=0", "restore own"},
	{"former terms", "not if the store sorts by term", "", "old 12@2, new 22@1", "", "term=0", "restore old"},
	{"former terms", "nor if such a store has lost the metadata", "", "new 22@1, old 12@2 damaged", "13-22@1", "included", "refuse short old 22@1"},

	{"copy", "the leader's log is being copied", "base own 9@3", "own 9@3", "6-8@2", "replacing copy=9", "restore own, no log"},
	{"copy", "beside a dropped stray", "base own 9@3, x, refused x", "x 12@3, own 9@3", "6-8@2", "replacing copy=9", "restore own, no log"},
	{"copy", "the leader's snapshot is being closed", "base own 9@3, closing 5@2", "own 9@3", "6-10@4", "replacing", "restore own, no log"},
	{"copy", "after a refused attempt", "base own 9@3, x, refused x, closing 5@2", "own 9@3, x 5@2", "6-10@4", "replacing", "restore own, no log"},
	{"copy", "beside an earlier copy of the leader's snapshot", "base own 9@3", "own 9@3, x 5@2", "6-8@2", "replacing copy=9", "restore own, no log"},
	{"copy", "the store lists the live state", "base own 9@3, x", "live 9@3", "6-10@4", "replacing kept", "keep live, no log"},
	{"copy", "so it did for an earlier release", "base own, x", "live 9@3", "6-10@4", "replacing kept", "keep live, no log"},
	{"copy", "the operator has removed the server's own", "base own 9@3", "old 3@2", "", "replacing copy=9", "restore old"},

	{"outlived", "the term has risen", "base own 9@3", "own 9@3", "10@5", "replacing copy=4", "restore own"},
	{"outlived", "there is a newer snapshot", "base own 9@3", "new 12@3, own 9@3", "13@3", "replacing copy=9", "restore new"},

	{"abandoned", "the leader's is stored", "base own 9@3, x", "own 9@3, x 5@2", "6-10@4", "replacing", "restore stray x"},
	{"abandoned", "the log needs it already", "base own 9@3, x", "own 9@3, x 5@2 failed, old 3@2", "", "replacing", "refuse short x 3@2"},
	{"abandoned", "it is restored", "base x 5@2", "own 9@3, x 5@2", "6-10@4", "replacing", "restore x"},
	{"abandoned", "the store lists the live state", "base x 5@2", "live 7@2", "6-7@2", "replacing kept", "keep live"},
	{"abandoned", "the store has lost the leader's", "base x 5@2", "own 9@3", "6-10@4", "replacing", "log alone"},
	{"abandoned", "so it has after an earlier release", "base x", "own 9@3", "6-10@4", "replacing", "log alone"},
	{"abandoned", "a later leader has sent the server's own again", "base x 5@2, again", "again 9@3, own 9@3", "6-10@4", "replacing", "restore stray again, no log"},
	{"abandoned", "so it has, and the store lists the live state", "base x 5@2, again", "live 9@3", "6-10@4", "replacing kept", "keep live, no log"},
	{"abandoned", "the leader's is lost, and a newer one is being closed", "base x 5@2, closing 12@4", "own 9@3", "6-10@4", "replacing", "log alone"},
	{"abandoned", "a newer one has displaced it", "base x, new", "new 12@3 failed, own 9@3", "6-10@4", "replacing", "refuse none works"},

	{"passed", "the log has gone on", "base b 3@1, x, refused x", "x 7@1, b 3@1", "4-5@1", "", "restore b"},
	{"passed", "while a copy of the base is being closed", "base b, x, refused x, listed 11@6 x, closing 10@6", "x 11@6, b 10@6", "", "", "restore stray b"},
	{"passed", "there is no other snapshot", "x, refused x", "x 7@1", "1-5@1", "", "log alone"},
	{"passed", "a pending one is in the log", "base b 3@1, x, refused x, y", "x 9@1, y 5@1", "4-5@1", "", "restore stray y"},

	{"continued", "hashicorp/raft has left a gap", "x, refused x", "x 7@1", "1-2@1 8-9@1", "", "restore stray x"},
	{"continued", "not if the base is as high", "base b 7@2, x, refused x", "x 7@1", "8-9@2", "", "refuse base removed x 9@2"},

	{"stand-in", "the log is compacted", "x, refused x", "x 7@1", "4-5@1", "", "restore stray x"},
	{"stand-in", "the log is empty", "base b 3@1, x, refused x", "x 7@1", "", "", "restore stray x"},
	{"stand-in", "the log has its last entry", "base b 3@1, x, refused x", "x 7@1", "4-7@1 8@2", "", "restore stray x"},
	{"stand-in", "the base is damaged", "base b 3@1, x, refused x", "x 7@1, b 3@1 damaged", "4@1", "", "restore stray x"},
	{"stand-in", "not if a higher one is left", "base b 8@1, x, refused x", "x 5@2, own 6@1", "9@1", "", "restore own"},

	{"contradicted", "the base is broken", "base b 7@2", "b 7@2 failed, backup 7@1", "8@2", "", "refuse none works"},
	{"contradicted", "the store sorts by index", "base b 5@2", "backup 7@1, b 5@2", "8@2", "", "restore b"},
	{"contradicted", "the base is damaged", "base b 7@2", "backup 7@1, b 7@2 damaged", "8@2", "", "log alone"},
	{"contradicted", "not by a damaged one below it", "", "own 7@1, old 3@2 damaged", "8@2", "", "restore own"},

	{"redundant", "the log continues the previous one", "", "half 10@1 unfinished, b 5@1", "6-10@1", "", "restore b"},
	{"redundant", "the log is complete", "", "half 10@1 unfinished", "1-12@1", "", "log alone"},
	{"redundant", "a complete one has the same entries", "", "half 10@1 unfinished, b 10@1", "", "", "restore b"},
	{"redundant", "not if the log is compacted further", "", "half 10@1 unfinished, b 5@1", "7-12@1", "", "restore half"},
	{"redundant", "not if the previous one is gone", "", "half 10@1 unfinished", "6-12@1", "", "restore half"},
	{"redundant", "not if it is damaged", "", "half 10@1 unfinished, b 5@1 damaged", "6-12@1", "", "restore half"},
	{"redundant", "not if the log ends earlier", "", "half 10@1 unfinished, b 5@1", "1-9@1", "", "restore half"},
	{"redundant", "not if the log is lost", "", "half 10@1 unfinished, b 5@1", "", "", "restore half"},
	{"redundant", "not if the FSM has the state", "", "half 10@1 unfinished, b 5@1", "6-10@1", "kept", "keep half"},

	{"broken", "it has failed", "", "own 7@1 failed, b 3@1", "4-9@1", "", "restore b"},
	{"broken", "it is damaged", "", "own 7@1 damaged, b 3@1", "4-9@1", "", "restore b"},

	{"old members", "the recovery's has failed", "base new 7@1, forced", "new 7@1 failed, old 7@1 members=3", "", "", "refuse old members new"},
	{"old members", "it is damaged", "base new 7@1, forced", "old 7@1 members=3, new 7@1 damaged", "", "", "refuse old members new"},
	{"old members", "its log was not deleted", "base new 7@1, forced", "new 7@1 failed, old 3@1 members=3", "4-7@1", "", "refuse old members new"},
	{"old members", "another recovery would lack entries", "base new 7@1, forced", "old 3@1 members=3, new 7@1 damaged", "", "", "refuse short new 0@0"},
	{"old members", "or meet a gap", "base new 7@1, forced", "new 7@1 failed, old 3@1 members=3", "8@5", "", "refuse none works"},
	{"old members", "another program has recovered it", "", "new 7@1 members=1 failed, old 7@1 members=3", "", "", "refuse old members new"},
	{"old members", "not if they are the same", "base new 7@1", "new 7@1 members=1 failed, old 7@1 members=1", "", "", "restore old"},
	{"old members", "not after a repeated recovery", "base new 7@1, forced", "first 7@1 members=1, old 7@1 members=3, new 7@1 damaged", "", "", "restore first"},
	{"old members", "not if an entry may have changed them", "", "new 7@1 members=1 failed, old 3@1 members=3", "4-7@1", "", "restore old"},
	{"old members", "not if the log has newer ones", "base new 7@1, forced", "new 7@1 failed, old 7@1 members=3", "8@5 9@5*", "", "restore old"},
	{"old members", "not in a recovery", "base new 7@1, forced", "new 7@1 failed, old 7@1 members=3", "", "recovery", "restore old"},

	{"short", "the log ends before the newest", "", "own 7@1 failed, b 3@1", "4-5@1", "", "refuse short own 5@1"},
	{"short", "the log is another history's", "", "own 7@2 failed, b 3@1", "3@2 4-9@2", "", "refuse short own 3@1"},
	{"short", "the store sorts by index", "", "backup 99@1, own 7@2", "8@2", "", "restore own"},
	{"short", "the log alone", "", "own 7@1 damaged", "1-5@1", "", "refuse short own 5@1"},

	{"held", "the FSM has the newest state", "", "own 7@1 failed, b 3@1", "4-5@1", "durable recovery held=8@1", "restore b"},
	{"held", "it has less", "", "own 7@1 failed, b 3@1", "4-5@1", "durable recovery held=6@1", "refuse short own 5@1"},
	{"held", "an abandoned backup would replace it", "", "backup 99@1, own 7@2 damaged", "8-9@2", "durable recovery held=9@2", "refuse short own 99@1"},
	{"held", "so would the old log", "", "own 7@2 failed, b 3@1", "4-9@1", "durable recovery held=7@2", "refuse short own 9@1"},

	{"tolerated", "a start goes on", "", "own 7@1 failed, b 3@1", "", "term=0", "restore b"},
	{"tolerated", "not with nothing", "", "own 7@1 damaged", "", "term=0", "refuse short own 0@0"},
	{"tolerated", "so does an inspection", "", "own 7@1 failed, b 3@1", "", "inspection", "restore b"},
	{"tolerated", "a recovery does not", "", "own 7@1 failed, b 3@1", "", "term=0 recovery", "refuse short own 3@1"},

	{"doubt", "there is none", "base b 3@1", "b 3@1", "4@1", "kept", "keep b"},
	{"doubt", "a recovery restores anyway", "base b 3@1", "b 3@1", "4@1", "kept recovery", "restore b"},
	{"doubt", "it is recorded", "base b 3@1, doubt, x", "b 3@1", "4@1", "kept", "restore b"},
	{"doubt", "the newest has failed too", "doubt", "own 7@1 failed, b 3@1", "4-9@1", "kept", "set back to b"},

	{"spoilt", "a rollback was interrupted", "base b 3@1, x, refused x", "x 7@1, b 3@1", "4@1", "kept", "restore b"},
	{"spoilt", "a stray is pending", "base b 3@1, closing 7@1", "x 7@1 failed, b 3@1", "4@1", "kept", "restore b"},
	{"spoilt", "the base was sent again", "base b 3@1, closing 3@1", "b 3@1", "4@1", "kept", "restore stray b"},
	{"spoilt", "not if the sink was never closed", "base b 3@1, closing 7@1", "b 3@1", "4@1", "kept", "keep b"},
	{"spoilt", "not by a stray that was overtaken", "base b 9@2, x, refused x", "b 9@2, x 7@1", "", "kept", "keep b"},
	{"spoilt", "not by one that an earlier release has left pending", "earlier, base b, x", "b 9@2, x 7@1", "", "kept", "keep b"},
	{"spoilt", "but by the leader's in a state replacement", "base own 9@3, closing 5@2", "own 9@3, x 5@2 damaged", "6-10@4", "replacing kept", "restore own, no log"},
	{"spoilt", "and after that replacement has failed", "base own 9@3, failure, x, refused x", "own 9@3, x 5@2", "", "kept", "restore own"},
	{"spoilt", "and if a slow snapshot has overtaken a refused one", "base b 3@1, failure, x, refused x", "own 9@3, x 5@2, b 3@1", "9@3", "kept", "restore own"},
	{"spoilt", "unless the store has deleted that", "base own 9@3, failure, x, refused x", "own 9@3", "", "kept", "keep own"},
	{"spoilt", "and by one that an earlier release has refused", "earlier, base b, x, refused x", "b 9@2, x 7@1", "", "kept", "restore b"},

	{"none works", "a trusted one has failed", "", "own 7@1 failed", "1-9@1", "", "refuse none works"},
	{"none works", "a stray has displaced the base", "base b 3@1, x", "x 7@1 failed", "", "", "refuse none works"},
	{"none works", "a start does without a first stray", "x", "x 7@1 failed", "1-2@1", "", "log alone"},
	{"none works", "a recovery does not", "x", "x 7@1 failed", "1-2@1", "recovery", "refuse none works"},

	{"base removed", "the log has gone on", "base b 3@1, x, refused x", "x 7@1", "4-9@2", "", "refuse base removed x 9@2"},
	{"base removed", "the base was newer", "base b 5@2, x, refused x", "x 7@1", "", "", "refuse base removed x 0@0"},

	{"only stray", "it is damaged", "x", "x 7@1 damaged", "", "", "refuse only stray x"},
	{"only stray", "not if there is a log", "x", "x 7@1 damaged", "1-2@1", "", "log alone"},
	{"only stray", "not in a recovery", "x", "x 7@1 damaged", "", "recovery", "log alone"},

	{"no reset", "the stray fails", "doubt, x", "x 7@1 failed", "1-2@1", "kept", "refuse no reset x"},
	{"no reset", "an earlier release has stored no doubt", "x", "x 7@1 damaged", "1-2@1", "kept", "refuse no reset x"},
	{"no reset", "the store hides the stray", "doubt, listed 7@1 x, x", "", "1-2@1", "kept", "refuse no reset x"},
	{"no reset", "also beside a superseded one", "doubt, listed 7@1 y, y, refused y, listed 9@1 x, x", "y 7@1", "1-2@1", "kept", "refuse no reset x"},
	{"no reset", "not if it was refused and deleted", "doubt, x", "", "1-2@1", "kept", "log alone"},
	{"no reset", "not if another has displaced it", "doubt, listed 9@1 y, y, refused y, listed 7@2 x, x", "y 9@1", "1-2@1", "kept", "log alone"},
	{"no reset", "nor if another has its ID", "doubt, listed 7@1 y, y, refused y, listed 9@1 x, x", "x 7@1", "1-7@1", "kept", "log alone"},
	{"no reset", "not if it was refused", "x, refused x, closing 7@1", "x 7@1", "1-2@1", "kept", "log alone"},
	{"no reset", "not a DurableFSM", "x", "x 7@1 damaged", "1-2@1", "durable", "log alone"},
	{"no reset", "not one that may be durable", "x", "x 7@1 damaged", "1-2@1", "either recovery", "log alone"},
	{"no reset", "not in an inspection", "doubt, x", "x 7@1 damaged", "1-2@1", "either inspection", "log alone"},
	{"no reset", "an earlier release has not said which", "earlier, x", "x 7@1 damaged", "1-2@1", "either recovery", "refuse no reset x"},
	{"no reset", "it is recorded in doubt", "doubt, x", "x 7@1 damaged", "1-2@1", "either recovery", "refuse no reset x"},
}

func TestDecide(t *testing.T) {
	for _, r := range decisions {
		t.Run(r.rule+"/"+r.name, func(t *testing.T) {
			if got := describe(Decide(r.facts(t))); got != r.want {
				t.Errorf("%s, want %s", got, r.want)
			}
		})
	}
}

func TestOldest(t *testing.T) {
	for _, r := range []row{
		{"", "the log is whole", "", "new 7@1, old 3@1", "1-9@1", "", "none"},
		{"", "the log has the older one's entry", "", "new 7@1, old 3@1", "2-9@1", "", "old"},
		{"", "the log begins right after it", "", "new 7@1, middle 5@1, old 3@1", "4-9@1", "", "old"},
		{"", "the log begins later", "", "new 7@1, middle 5@1, old 3@1", "5-9@1", "", "middle"},
		{"", "the log ends before the newer one", "", "new 7@1, old 3@1", "1-5@1", "", "new"},
		{"", "the log contradicts the newer one", "", "new 7@2, old 3@1", "1-9@1", "", "new"},
		{"", "the log contradicts the older one", "", "new 7@2, old 3@1", "2-9@2", "", "new"},
		{"", "the older one was refused", "x, refused x", "new 7@1, x 3@1", "2-9@1", "", "new"},
		{"", "the older one is unfinished", "", "new 7@1, old 3@1 unfinished", "2-9@1", "", "new"},
		{"", "the older one is damaged", "", "new 7@1, old 3@1 damaged", "2-9@1", "", "old"},
	} {
		f, got := r.facts(t), "none"
		if oldest := Oldest(f, Decide(f).Use); oldest != nil {
			got = oldest.ID
		}
		if got != r.want {
			t.Errorf("%s: %s, want %s", r.name, got, r.want)
		}
	}
}

// Each row names the snapshot that the server goes on from, and the record that it gets.
func TestAfter(t *testing.T) {
	for _, r := range []row{
		{"b", "a stray is dropped", "base b 3@1, doubt, closing 7@1", "x 7@1, b 3@1", "4@1", "kept included", "base b 3@1, x, refused x"},
		{"b", "under its new ID", "base b 3@1, listed 7@1 x, x", "y 7@1, b 3@1", "4@1", "", "base b 3@1, listed 7@1 x, x, refused x, listed 7@1 y, y, refused y"},
		{"x", "the new base is no stray", "base b 3@1, listed 7@1 x, x", "x 7@1, b 3@1", "4@1", "", "base x 7@1"},
		{"b", "a deleted stray is forgotten", "base b 3@1, x, refused x", "b 3@1", "4@1", "included", "base b 3@1"},
		{"b", "a custom store may hide one", "base b 3@1, x", "b 3@1", "4@1", "", "base b 3@1, x, refused x"},
		{"b", "but not a sink", "base b 3@1, closing 7@1", "b 3@1", "4@1", "", "base b 3@1"},
		{"b", "an FSM that was set back stays in doubt", "doubt", "own 7@1 failed, b 3@1", "4-9@1", "kept", "base b 3@1, doubt"},
		{"b", "a recovery ends the doubt", "doubt", "b 3@1", "4@1", "kept recovery", "base b 3@1"},
		{"own", "a dropped copy of the base stays dropped", "listed 7@1 x, x, refused x", "x 7@1, own 7@1", "", "recovery", "base own 7@1, x, refused x"},
	} {
		f := r.facts(t)
		base := f.Snapshots[slices.IndexFunc(f.Snapshots, func(s *Snapshot) bool { return s.ID == r.rule })]
		if got := describeRecord(f.After(base.ID, base.End)); got != r.want {
			t.Errorf("%s: the record is %q, want %q", r.name, got, r.want)
		}
	}
}

// Nobody has restored the chosen stray, and the record must say so.
func TestRecoveryWithoutAnFSMLeavesTheChosenStrayPending(t *testing.T) {
	f := row{record: "base b 3@1, doubt, y, x", snapshots: "x 9@1 failed, y 5@1, b 3@1", log: "4-6@1", other: "recovery included"}.facts(t)
	const want = "base b 3@1, doubt, y, x, refused x"
	if got := describeRecord(f.AfterRecoveryWithoutFSM(Decide(f).Use)); got != want {
		t.Errorf("the record is %q, want %q", got, want)
	}
}

// If the next start took the chosen snapshot for the dropped one, it would return to the replaced state.
func TestRecoveryWithoutAnFSMDropsNoChosenCopy(t *testing.T) {
	f := row{record: "base own 9@3, x", snapshots: "own 9@3, x 5@2 failed, old 5@2", log: "6-10@4", other: "replacing recovery"}.facts(t)
	f.Record, f.Purpose = f.AfterRecoveryWithoutFSM(Decide(f).Use), ToStart
	if got := describe(Decide(f)); got != "restore old" {
		t.Errorf("the next start decides: %s", got)
	}
}

// An ordinary start reads no entry twice.
func TestOrdinaryDecisionReadsNoEntry(t *testing.T) {
	f := row{snapshots: "own 7@1, b 3@1"}.facts(t)
	f.Log = Log{Last: 9} // a call of one of its functions would panic
	if got := describe(Decide(f)); got != "restore own" {
		t.Error(got)
	}
}

func describe(d Decision) (text string) {
	if r := d.Refusal; r != nil {
		return "refuse " + map[Reason]string{
			NoneWorks:     "none works",
			OnlyCopy:      fmt.Sprintf("short %s %v", r.Snapshot, r.End),
			OldMembers:    "old members " + r.Snapshot,
			BaseRemoved:   fmt.Sprintf("base removed %s %v", r.Snapshot, r.End),
			OnlyStray:     "only stray " + r.Snapshot,
			MayBeRestored: "no reset " + r.Snapshot,
		}[r.Reason]
	}
	switch {
	case d.Use == nil:
		text = "log alone"
	case d.SetsBack:
		text = "set back to " + d.Use.ID
	case !d.Restores:
		text = "keep " + d.Use.ID
	case d.IsStray:
		text = "restore stray " + d.Use.ID
	default:
		text = "restore " + d.Use.ID
	}
	if d.DiscardsLog {
		text += ", no log"
	}
	return text
}

func describeRecord(r Record) string {
	parts := []string{fmt.Sprintf("base %s %v", r.BaseID, r.BaseEnd)}
	if r.IsInDoubt {
		parts = append(parts, "doubt")
	}
	return strings.Join(append(parts, r.Lines()...), ", ")
}

// --- Reading a row

func (r row) facts(t *testing.T) Facts {
	f := Facts{Record: parseRecord(t, r.record), Log: parseLog(t, r.log), Term: 9}
	for text := range strings.SplitSeq(r.snapshots, ", ") {
		if text != "" {
			f.Snapshots = append(f.Snapshots, parseSnapshot(t, text))
		}
	}
	for word := range strings.FieldsSeq(r.other) {
		setOther(t, &f, word)
	}
	return f
}

func entry(t *testing.T, text string) Entry {
	e, ok := ParseEntry(text)
	if !ok {
		t.Fatalf("%q is no entry", text)
	}
	return e
}

func number(t *testing.T, text string) uint64 {
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	return n
}

func parseRecord(t *testing.T, text string) (r Record) {
	var lines []string
	for line := range strings.SplitSeq(text, ", ") {
		switch words := strings.Fields(line); {
		case line == "forced":
			r.ForcedMembers = 1
		case line == "earlier":
			r.MayOmitDoubt = true
		case line == "failure":
			r.HasFailedRestore = true
		case line == "doubt":
			r.IsInDoubt = true
		case strings.HasPrefix(line, "base "):
			if r.BaseID = words[1]; len(words) > 2 {
				r.BaseEnd = entry(t, words[2])
			}
		default:
			lines = append(lines, line)
		}
	}
	r.ParseLines(lines)
	return r
}

// parseSnapshot takes an underscore in the ID for a blank.
func parseSnapshot(t *testing.T, text string) *Snapshot {
	words := strings.Fields(text)
	has := func(word string) bool { return slices.Contains(words[2:], word) }
	s := &Snapshot{ID: strings.ReplaceAll(words[0], "_", " "), End: entry(t, words[1]),
		IsDamaged: has("damaged"), IsUnfinished: has("unfinished"), HasFailed: has("failed")}
	for _, word := range words {
		if members, ok := strings.CutPrefix(word, "members="); ok {
			s.Members = uint32(number(t, members))
		}
	}
	return s
}

func parseLog(t *testing.T, text string) (l Log) {
	var first, configuration uint64
	terms := map[uint64]uint64{}
	for word := range strings.FieldsSeq(text) {
		word, isConfiguration := strings.CutSuffix(word, "*")
		from, to, isRange := strings.Cut(word, "-")
		if !isRange {
			from, _, _ = strings.Cut(word, "@")
			to = word
		}
		last := entry(t, to)
		for index := number(t, from); index <= last.Index; index++ {
			terms[index], l.Last = last.Term, index
			if first == 0 {
				first = index
			}
		}
		if isConfiguration {
			configuration = last.Index
		}
	}
	l.First = func() uint64 { return first }
	l.TermAt = func(index uint64) uint64 { return terms[index] }
	l.HasConfigurationAfter = func(index uint64) bool { return configuration > index }
	return l
}

func setOther(t *testing.T, f *Facts, word string) {
	switch key, value, _ := strings.Cut(word, "="); key {
	case "kept":
		f.FSM = Kept
	case "durable":
		f.FSM = Durable
	case "either":
		f.FSM = KeptOrDurable
	case "recovery":
		f.Purpose = ToRecover
	case "inspection":
		f.Purpose = ToInspect
	case "included":
		f.IsIncludedStore = true
	case "held":
		f.Held = entry(t, value)
	case "term":
		f.Term = number(t, value)
	case "replacing":
		f.Replacement = Replacement{Replaced: Entry{9, 3}, Replacing: Entry{5, 2}}
	case "copy":
		f.Replacement.CopyTerm = number(t, value)
	default:
		t.Fatalf("unknown word %q", word)
	}
}
