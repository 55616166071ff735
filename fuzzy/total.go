package fuzzy

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft/testing/rafttest"
)

// total sums up the outcomes of many seeds.
type total struct {
	seeds    int
	failed   []uint64
	virtual  time.Duration
	counts   rafttest.SimulateCounts
	searches searches
	events   map[event]int
	broken   map[string]int // failures by property

	// logs is how many histories were checked against the order of the entries in the Raft log.
	logs int
}

func (t *total) add(o outcome) {
	t.seeds++
	t.virtual += o.Virtual
	t.counts.Add(&o.Counts)
	t.searches.add(o.Searches)
	if t.events == nil {
		t.events = map[event]int{}
	}
	for e, n := range o.Events {
		t.events[e] += n
	}
	if len(o.Failures) == 0 {
		t.logs++
		return
	}
	t.failed = append(t.failed, o.Seed)
	if t.broken == nil {
		t.broken = map[string]int{}
	}
	for _, f := range o.Failures {
		t.broken[f.Property]++
	}
}

// progress returns a one-line report of the run so far.
func (t *total) progress(real time.Duration) string {
	return fmt.Sprintf("%6.0f s: %d seeds, %.2f virtual hours, %d elections, %d installs, %d comparisons, %d truncations, %d changes, %d writes, %d reads, %d failed seeds",
		real.Seconds(), t.seeds, t.virtual.Hours(), t.counts.Elections, t.counts.Installs, t.counts.Comparisons, t.counts.Truncations, t.counts.Changes,
		t.counts.Writes.Done, t.counts.Reads.Done, len(t.failed))
}

// summary returns the full report of a run.
func (t *total) summary(real, cpu time.Duration) string {
	var b strings.Builder
	fmt.Fprintf(&b, "%d seeds, %.2f virtual hours in %v, %.0f virtual seconds per second of CPU\n",
		t.seeds, t.virtual.Hours(), real.Round(time.Second), t.virtual.Seconds()/cpu.Seconds())
	fmt.Fprintf(&b, "%v\n", &t.counts)
	fmt.Fprintf(&b, "checked: %d histories by the order of the log; %d histories of a key, of %d operations, by porcupine, which gave up on %d\n",
		t.logs, t.searches.Histories, t.searches.Operations, t.searches.GaveUp)
	fmt.Fprintf(&b, "failed: %d seeds %v", len(t.failed), t.failed)
	for _, property := range slices.Sorted(maps.Keys(t.broken)) {
		fmt.Fprintf(&b, "\n\t%d times: %s", t.broken[property], property)
	}
	return b.String()
}

// missing returns the kinds of faults and events that never occurred in the run. If there are any,
// the run has not covered everything that it is meant to test.
func (t *total) missing() (names []string) {
	c := &t.counts
	for _, f := range rafttest.AllFaults() {
		if c.Faults[f] == 0 {
			names = append(names, string(f))
		}
	}
	for _, n := range []struct {
		name  string
		count int
	}{
		{"elections", c.Elections},
		{"snapshots", c.Snapshots},
		{"snapshot installs", c.Installs},
		{"comparisons of states", c.Comparisons},
		{"truncations", c.Truncations},
		{"configuration changes", c.Changes},
		{"torn writes", c.Disk.Torn},
		{"nodes that stopped by themselves", c.Stops},
		{"failed restores", c.FailedRestores},
		{"failed snapshots", c.FailedSnapshots},
		{"lost messages", c.Network.Lost},
		{"repeated requests", c.Network.Duplicated},
		{"stalled messages", c.Network.Stalled},
		{"writes", c.Writes.Done},
		{"writes of unknown outcome", c.Writes.Unknown},
		{"reads", c.Reads.Done},
		{"searched histories", t.searches.Histories - t.searches.GaveUp},
	} {
		if n.count == 0 {
			names = append(names, n.name)
		}
	}
	for _, method := range rafttest.ReadMethods() {
		if c.Via[method] == 0 {
			names = append(names, "reads by "+method)
		}
	}
	return names
}
