package raftgroups

import (
	"cmp"
	"math"

	"github.com/hashicorp/raft/internal/node/budget"
	"github.com/hashicorp/raft/internal/private"
)

// This file limits the longer logs by which groups with a large state save snapshots (R47). A group
// sees the limit at its next periodic check, so the logs exceed it by what is written until then.

// positionBytes is the most memory that the shared log needs for the position of an entry.
const positionBytes = 16

// limitLogs sets the longest log that a group may keep.
func (k *spaceKeeper) limitLogs(hasSpace bool) {
	var entries uint64
	tenants := k.all()
	for _, t := range tenants {
		held := t.store.Holding()
		entries += held.Next - held.First
	}
	k.maxEntries.Store(maxEntries(entries, len(tenants), cmp.Or(k.host.config.MemoryBudget, budget.DefaultBytes), hasSpace))
}

// maxEntries returns the longest log for a group, or 0 if the counts must decide. While the
// positions of all entries fit into memory, any group may use what the others leave.
func maxEntries(entries uint64, groups, memory int, hasSpace bool) uint64 {
	switch all := uint64(memory / positionBytes); {
	case !hasSpace:
		return 0
	case entries <= all:
		return math.MaxUint64
	default:
		return max(1, all/uint64(groups))
	}
}

func (t *tenant) MaxEntries() uint64 {
	if t.hasUnreadableEntries.Load() {
		return 0
	}
	return t.keeper.maxEntries.Load()
}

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
	if isUnreadable {
		t.hasUnreadableEntries.Store(true)
	}
	go func() {
		if isUnreadable || t.isWorthASnapshot() {
			_ = t.node.Snapshot().Error() // if the snapshot fails, the node logs the error
			private.ShortenLog(t.node.Raft)
		}
	}()
}

// isWorthASnapshot reports whether a snapshot would free a quarter of its own size in the shared
// log, beside the quarter that compaction keeps. Otherwise copying the entries is cheaper.
func (t *tenant) isWorthASnapshot() bool {
	base := t.base.Load()
	return base == nil || t.store.Holding().Bytes >= t.snapshots.SizeOf(*base)/2
}
