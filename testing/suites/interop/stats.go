package main

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft/testing/suites/interop/node/control"
)

// stats holds the counts for the summary, for one cluster or summed over several.
type stats struct {
	writes  map[control.Outcome]int
	elected map[string]int // leaders, by library

	// installs counts the installed snapshots, keyed by "LEADER'S LIBRARY -> FOLLOWER'S LIBRARY".
	installs map[string]int

	transfers map[string]int // acknowledged leadership transfers, by the old leader's library
	members   map[string]int // acknowledged membership changes, by kind

	// taken is how often a server started on data written by another library, keyed by "OLD ->
	// NEW".
	taken map[string]int

	actions  map[string]action
	kills    int
	dead     int // stale entries that a server kept below its snapshot
	verified int // leaders confirmed by VerifyLeader
	stale    int // how many of those confirmations hashicorp/raft gave in an outdated term
	wedged   int // hashicorp/raft leaders that stopped replicating
	fallen   int // how often a running hashicorp/raft server's term decreased
	passed   int // acknowledged commands that a follower forwarded to the leader
}

// action counts the runs of one kind of step, and records the slowest.
type action struct {
	times   int
	slowest time.Duration
}

func newStats() stats {
	return stats{
		writes: map[control.Outcome]int{}, elected: map[string]int{}, installs: map[string]int{},
		transfers: map[string]int{}, members: map[string]int{}, taken: map[string]int{}, actions: map[string]action{},
	}
}

// add adds the counts of another cluster.
func (s *stats) add(t stats) {
	addAll(s.writes, t.writes)
	addAll(s.elected, t.elected)
	addAll(s.installs, t.installs)
	addAll(s.transfers, t.transfers)
	addAll(s.members, t.members)
	addAll(s.taken, t.taken)
	for name, a := range t.actions {
		sum := s.actions[name]
		s.actions[name] = action{sum.times + a.times, max(sum.slowest, a.slowest)}
	}
	s.kills += t.kills
	s.dead += t.dead
	s.verified += t.verified
	s.stale += t.stale
	s.wedged += t.wedged
	s.fallen += t.fallen
	s.passed += t.passed
}

func addAll[K comparable](sum, m map[K]int) {
	for k, n := range m {
		sum[k] += n
	}
}

// print writes the summary. If withActions is true, print also writes one line for each kind of
// step, with its count and its longest duration. The summary over all clusters omits those lines to
// stay short.
func (s stats) print(out io.Writer, withActions bool) {
	fmt.Fprintf(out, "writes: %d acknowledged, %d of them passed on by followers, %d unknown, %d refused; kills: %d\n",
		s.writes[control.Acked], s.passed, s.writes[control.Unknown], s.writes[control.Refused], s.kills)
	printCounts(out, "leaders elected", s.elected)
	printCounts(out, "snapshots installed", s.installs)
	printCounts(out, "leadership transferred by", s.transfers)
	printCounts(out, "membership changes", s.members)
	printCounts(out, "starts on the other's data", s.taken)
	fmt.Fprintf(out, "leaders confirmed: %d; known faults of hashicorp/raft: %d stale confirmations, %d stuck leaders, %d decreased terms, %d stale entries below a snapshot\n",
		s.verified, s.stale, s.wedged, s.fallen, s.dead)
	if !withActions {
		return
	}
	for _, name := range slices.Sorted(maps.Keys(s.actions)) {
		a := s.actions[name]
		fmt.Fprintf(out, "  %3d x %-42s %6v at most\n", a.times, name, a.slowest.Round(100*time.Millisecond))
	}
}

func printCounts(out io.Writer, what string, counts map[string]int) {
	total := 0
	var parts []string
	for _, k := range slices.Sorted(maps.Keys(counts)) {
		total += counts[k]
		parts = append(parts, fmt.Sprintf("%d %s", counts[k], k))
	}
	fmt.Fprintf(out, "%s: %d (%s)\n", what, total, strings.Join(parts, ", "))
}
