package raftgroups

import (
	"cmp"
	"math"
	"runtime"
	"time"

	"github.com/hashicorp/raft/internal/pacing"
	"github.com/hashicorp/raft/internal/private"
)

// This file limits the longer logs by which groups with a large state save snapshots (R47). All
// groups together have a limit for the memory of their logs, and one for the time of their replay.
// Within it any group may use what the others leave. Beyond it each gets an equal share. A group
// sees its share at its next periodic check, so the logs exceed it by what is written until then.
//
// A host allows one entry for each 16 bytes of MemoryBudget, stopped groups included, and a replay
// of ten seconds on each core. A group still waits until its replay takes four times as long as its
// snapshot. No proposal waits for these limits, so a host can overshoot them by the writes of two
// SnapshotInterval.

// positionBytes is the most memory that the shared log needs for the position of an entry.
const positionBytes = 16

// logLoad is what the logs of a host cost.
type logLoad struct {
	groups  int           // those that run
	entries uint64        // of those groups
	closed  uint64        // the entries of the other groups, which cannot shorten their logs
	replay  time.Duration // of the groups that run
}

// limitLogs sets how many entries a group may keep, and how long their replay may take.
func (k *spaceKeeper) limitLogs(hasSpace bool) {
	var load logLoad
	for _, t := range k.all() {
		held := t.store.Holding()
		load.groups++
		load.entries += held.Next - held.First
		load.replay += time.Duration(t.replay.Load())
	}
	load.closed = max(k.host.log.Entries(), load.entries) - load.entries
	k.maxEntries.Store(load.maxEntries(cmp.Or(k.host.config.MemoryBudget, pacing.DefaultBytes), hasSpace))
	k.maxReplay.Store(int64(load.maxReplay(runtime.GOMAXPROCS(0))))
}

// maxEntries returns the longest log for a group, or 0 if the counts must decide.
func (l logLoad) maxEntries(memory int, hasSpace bool) uint64 {
	all := uint64(memory / positionBytes)
	switch left := all - min(all, l.closed); {
	case !hasSpace:
		return 0
	case l.entries <= left:
		return math.MaxUint64
	default:
		return max(1, left/uint64(l.groups))
	}
}

// maxReplay returns a group's share of the time for a start, or 0 if the start is brief anyway.
func (l logLoad) maxReplay(cores int) time.Duration {
	all := pacing.BriefReplay * time.Duration(cores)
	if l.replay <= all {
		return 0
	}
	return min(pacing.BriefReplay, all/time.Duration(l.groups))
}

func (t *tenant) MaxEntries() uint64 {
	if end := t.doubtedBefore.Load(); end > 0 && t.store.Holding().First < end {
		return 0
	}
	return t.keeper.maxEntries.Load()
}

func (t *tenant) SetReplay(d time.Duration) { t.replay.Store(int64(d)) }
func (t *tenant) MaxReplay() time.Duration  { return time.Duration(t.keeper.maxReplay.Load()) }

func (t *tenant) IsBaseLost() bool { return t.newest.Err() != nil }

// needsSnapshot asks a running group for a snapshot, so that the shared log need not copy its old
// entries. It does not wait. When disk space is tight it does nothing, because the spaceKeeper then
// schedules the snapshots.
func (k *spaceKeeper) needsSnapshot(group string, isUnreadable bool) {
	k.mu.Lock()
	t := k.tenants[group]
	k.mu.Unlock()
	if t == nil || k.stage.Load().Tight {
		return
	}
	go func() {
		if isUnreadable {
			t.doubtedBefore.Store(t.store.Holding().Next)
			private.NodeOf(t.node.Raft).ShortenLog()
		}
		if isUnreadable || t.isWorthASnapshot() {
			t.node.Snapshot() // if the snapshot fails, the node logs the error
		}
	}()
}

// isWorthASnapshot reports whether a snapshot would free a quarter of its own size in the shared
// log, beside the quarter that compaction keeps. Otherwise copying the entries is cheaper.
func (t *tenant) isWorthASnapshot() bool {
	base := t.base.Load()
	return base == nil || t.store.Holding().Bytes >= t.snapshots.SizeOf(*base)/2
}
