package rafttest

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
)

// SimulateCounts counts the events of one simulation or, after Add, of several.
type SimulateCounts struct {
	Faults map[Fault]int // faults that took effect, by kind

	Starts          int // how many times a server was started
	Stops           int // servers that shut themselves down after a disk error or a Halt
	Elections       int // elections won
	Changes         int // membership changes
	Truncations     int // deletions of a log suffix
	Snapshots       int // snapshots taken
	FailedSnapshots int
	Installs        int // snapshots received from a leader and restored
	FailedRestores  int // received snapshots whose restore failed
	Halts           int // calls of an FSM that returned [raft.Halt]
	Comparisons     int // comparisons in which two or more servers had equal digests

	Upgrades         int // starts of the new binary after the old one; see [Upgrade]
	Rollbacks        int // starts of the old binary after the new one
	RefusedRollbacks int // starts of the old binary that failed with [raft.ErrOldVersion]

	Network NetworkCounts
	Disk    DiskCounts // the sum over all disks

	Writes OutcomeCounts
	Reads  OutcomeCounts
	Via    map[string]int // successful reads, by how they were made linearizable
}

// OutcomeCounts counts operations by their [Outcome].
type OutcomeCounts struct{ Done, Unknown, Refused int }

// Total is the number of operations.
func (o OutcomeCounts) Total() int { return o.Done + o.Unknown + o.Refused }

func (o *OutcomeCounts) count(outcome Outcome) {
	switch outcome {
	case Done:
		o.Done++
	case Refused:
		o.Refused++
	default:
		o.Unknown++
	}
}

func (o *OutcomeCounts) add(p OutcomeCounts) {
	o.Done += p.Done
	o.Unknown += p.Unknown
	o.Refused += p.Refused
}

// Add adds the counts of another simulation to c.
func (c *SimulateCounts) Add(o *SimulateCounts) {
	c.Faults = addMaps(c.Faults, o.Faults)
	c.Via = addMaps(c.Via, o.Via)
	c.Starts += o.Starts
	c.Stops += o.Stops
	c.Elections += o.Elections
	c.Changes += o.Changes
	c.Truncations += o.Truncations
	c.Snapshots += o.Snapshots
	c.FailedSnapshots += o.FailedSnapshots
	c.Installs += o.Installs
	c.FailedRestores += o.FailedRestores
	c.Halts += o.Halts
	c.Comparisons += o.Comparisons
	c.Upgrades += o.Upgrades
	c.Rollbacks += o.Rollbacks
	c.RefusedRollbacks += o.RefusedRollbacks
	c.Network.add(o.Network)
	c.Disk.add(o.Disk)
	c.Writes.add(o.Writes)
	c.Reads.add(o.Reads)
}

func addMaps[K comparable](a, b map[K]int) map[K]int {
	if a == nil {
		a = map[K]int{}
	}
	for k, n := range b {
		a[k] += n
	}
	return a
}

// add adds the counts of another disk to c.
func (c *DiskCounts) add(d DiskCounts) {
	c.LogWrites += d.LogWrites
	c.StableWrites += d.StableWrites
	c.SnapshotWrites += d.SnapshotWrites
	c.Failed += d.Failed
	c.Crashes += d.Crashes
	c.Torn += d.Torn
	c.Forgotten += d.Forgotten
}

// String lists the counts in a few lines.
func (c *SimulateCounts) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "faults: %s\n", mapString(c.Faults))
	fmt.Fprintf(&b, "nodes: %d starts, %d stopped by themselves, %d elections, %d configuration changes\n",
		c.Starts, c.Stops, c.Elections, c.Changes)
	fmt.Fprintf(&b, "logs: %d truncations; snapshots: %d taken, %d failed, %d installed, %d restores failed\n",
		c.Truncations, c.Snapshots, c.FailedSnapshots, c.Installs, c.FailedRestores)
	fmt.Fprintf(&b, "FSMs: %d comparisons, %d halts; binaries: %d upgrades, %d rollbacks, %d rollbacks refused\n",
		c.Comparisons, c.Halts, c.Upgrades, c.Rollbacks, c.RefusedRollbacks)
	fmt.Fprintf(&b, "disks: %d log writes, %d stable writes, %d failed, %d crashes, %d torn writes\n",
		c.Disk.LogWrites, c.Disk.StableWrites, c.Disk.Failed, c.Disk.Crashes, c.Disk.Torn)
	fmt.Fprintf(&b, "messages: %d sent, %d lost, %d repeated, %d refused, %d stalled\n",
		c.Network.Sent, c.Network.Lost, c.Network.Duplicated, c.Network.Refused, c.Network.Stalled)
	fmt.Fprintf(&b, "writes: %d done, %d unknown, %d refused; reads: %d done (%s), %d failed",
		c.Writes.Done, c.Writes.Unknown, c.Writes.Refused, c.Reads.Done, mapString(c.Via), c.Reads.Unknown+c.Reads.Refused)
	return b.String()
}

func mapString[K ~string](m map[K]int) string {
	var parts []string
	for _, k := range slices.Sorted(maps.Keys(m)) {
		parts = append(parts, fmt.Sprintf("%d %s", m[k], k))
	}
	return strings.Join(parts, ", ")
}

// eventCounts guards a simulation's counters with a lock.
type eventCounts struct {
	mu sync.Mutex
	n  SimulateCounts
}

// add increments one of the simulation's counters under the lock. field points into c.n.
func (c *eventCounts) add(field *int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	*field++
}

func (c *eventCounts) fault(f Fault) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.n.Faults[f]++
}
