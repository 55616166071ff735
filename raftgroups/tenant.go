package raftgroups

import (
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft/internal/layout"
	"github.com/hashicorp/raft/internal/pacing"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/internal/sharedlog"
	"github.com/hashicorp/raft/internal/snapdir"
	"github.com/hashicorp/raft/internal/vfs"
	"github.com/hashicorp/raft/raftnode"
)

// This file frees space on a nearly full disk. The group that holds the most bytes in the shared
// log takes a snapshot and compacts its log. A group's base is the snapshot after which its log
// continues. Snapshots older than the base are deleted. Groups take turns, so the disk needs room
// for only one more snapshot, not one for each group.

const (
	// minHeld is how many bytes a group must hold in the shared log for a snapshot to be
	// worthwhile. Below that, the snapshot's files would take more space than compacting the log
	// frees.
	minHeld = 16 << 10

	// turnSilences is how long the other groups wait for one group's snapshot, in units of
	// Config.Silence. The wait is limited because that group's FSM may hang.
	turnSilences = 10

	// firstPause and maxPause bound the backoff of a group whose snapshots free no space.
	firstPause = time.Second
	maxPause   = 5 * time.Minute
)

// tenant tracks one running group's use of the host's disk. It implements [vfs.SharedDisk] for the
// group's node.
type tenant struct {
	keeper    *spaceKeeper
	store     *sharedlog.Store
	snapshots *snapdir.Store
	node      *raftnode.Node // set before the tenant is registered with keeper

	// base is the ID of the snapshot after which the log continues; nil if there is none.
	base atomic.Pointer[string]

	newest layout.Snapshot // whether that snapshot is missing or damaged

	replay atomic.Int64 // how long the group would replay its log at a start

	isBusy atomic.Bool // the node is still taking its snapshot or compacting its log

	// The entries before this index may be unreadable, so the counts decide until they are gone.
	doubtedBefore atomic.Uint64

	// Only the goroutine of spaceKeeper.run uses these fields.

	sized *string // the last base whose size was read

	// expected is the expected size of the next snapshot: the size of the base snapshot plus an
	// eighth.
	expected int64

	// goal is the index at which the log must begin for the last compaction to count as successful.
	goal uint64

	retryAt time.Time
	turns   pacing.Backoff
}

// newTenant returns the tenant for a group's stores, and makes the group's node use the host's
// measurements of the disk.
func (k *spaceKeeper) newTenant(store *sharedlog.Store, snapshots any, logger hclog.Logger) *tenant {
	t := &tenant{keeper: k, store: store, snapshots: private.SnapshotFilesOf(snapshots)}
	t.newest.Store, t.newest.Logger = t.snapshots, logger
	t.snapshots.Watch = vfs.SpaceWatch{Measure: k.host.measure, LimitsLog: !k.host.isLogApart, Shared: t}
	return t
}

func (t *tenant) Stage() *atomic.Pointer[vfs.DiskStage] { return &t.keeper.stage }

func (t *tenant) Fits(bytes int64) bool { return t.keeper.spent.Load()+bytes <= t.keeper.limit.Load() }

func (t *tenant) Spend(bytes int64) {
	if t.keeper.spent.Add(bytes) >= t.keeper.measureAt.Load() {
		t.keeper.lookSoon()
	}
}

func (t *tenant) SetBase(id string) {
	t.base.Store(&id)
	t.keeper.hasNewBase.Store(true)
}

func (k *spaceKeeper) add(group string, t *tenant, node *raftnode.Node) {
	k.mu.Lock()
	defer k.mu.Unlock()
	t.node, k.tenants[group] = node, t
	k.hasNewBase.Store(true)
}

func (k *spaceKeeper) remove(group string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	delete(k.tenants, group)
	k.hasNewBase.Store(true)
}

func (k *spaceKeeper) all() []*tenant {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.Collect(maps.Values(k.tenants))
}

// readSizes updates the expected size of each group's next snapshot. It does nothing unless
// hasNewBase is set.
func (k *spaceKeeper) readSizes() {
	if !k.hasNewBase.Swap(false) {
		return
	}
	k.largest = 0
	for _, t := range k.all() {
		if base := t.base.Load(); base != t.sized {
			size := t.snapshots.SizeOf(*base)
			t.sized, t.expected = base, size+size/8
		}
		k.largest = max(k.largest, t.expected)
	}
}

// endPauses ends the backoff of all groups after compactions that have freed no space.
func (k *spaceKeeper) endPauses() {
	for _, t := range k.all() {
		t.retryAt = time.Time{}
	}
}

// chores names the groups that free disk space next. prune and compact may each be nil.
type chores struct {
	prune   *tenant           // the group whose old snapshots are deleted
	compact *tenant           // the group that takes a snapshot and compacts its log
	held    sharedlog.Holding // the entries that the compacting group has in the shared log

	// aside is the bytes that commands must leave free for the snapshots of waiting groups.
	aside int64
}

// plan chooses the groups that free disk space next. A snapshot that is not expected to fit is
// postponed until the disk counts as full. At that point nothing else can free space, so the
// snapshot may use the free space that is kept as a safety margin.
func (k *spaceKeeper) plan(stage vfs.DiskStage, isFull bool) (c chores) {
	if !stage.Tight && !isFull {
		return c
	}
	var total int64
	margin, now := margin(stage.Space), time.Now()
	for _, t := range k.all() {
		if t.sized != nil && t.snapshots.IsPruningDue(*t.sized) && (c.prune == nil || t.expected > c.prune.expected) {
			c.prune = t
		}
		held := t.store.Holding()
		if held.Bytes < minHeld || !isFull && held.Bytes < t.expected/16 || !t.isReady(held, now) {
			continue
		}
		if total += held.Bytes; t.expected <= stage.Free {
			c.aside = max(c.aside, t.expected)
		}
		if held.Bytes > c.held.Bytes && (isFull || t.expected <= stage.Free-2*margin) {
			c.compact, c.held = t, held
		}
	}
	if total < margin/2 && !isFull {
		c.compact = nil
	}
	return c
}

// isReady reports whether a group may be asked to compact its log. That is the case if the group's
// last compaction freed space, or if the backoff after an unsuccessful compaction is over.
func (t *tenant) isReady(held sharedlog.Holding, now time.Time) bool {
	return !t.isBusy.Load() && isRunning(t.node) && (held.First >= t.goal || !now.Before(t.retryAt))
}

// begin starts a goroutine that does the chores in c: it deletes one group's old snapshots and
// compacts one group's log. The goroutine then triggers a new measurement of the disk.
func (k *spaceKeeper) begin(c chores) {
	var base string
	if t := c.prune; t != nil {
		base = *t.sized
	}
	if t := c.compact; t != nil {
		if c.held.First >= t.goal {
			t.turns.Reset()
		} else {
			t.turns.Fail()
		}
		t.goal, t.retryAt = (c.held.First+c.held.Next+1)/2, time.Now().Add(t.turns.Delay(firstPause, maxPause))
	}
	k.isFreeing.Store(true)
	k.host.goroutines.Go(func() {
		if c.prune != nil {
			c.prune.snapshots.RemoveOlderThan(base, k.host.closing)
		}
		if c.compact != nil {
			k.giveTurn(c.compact, c.held)
		}
		k.isFreeing.Store(false)
		k.lookSoon()
	})
}

// giveTurn makes a group compact its log, with a new snapshot if necessary. It waits for the group
// to finish, up to a timeout.
func (k *spaceKeeper) giveTurn(t *tenant, held sharedlog.Holding) {
	done := make(chan struct{})
	t.isBusy.Store(true)
	go func() { // this goroutine ends at the latest when the node stops
		defer close(done)
		defer t.isBusy.Store(false)
		private.NodeOf(t.node.Raft).ShortenLog()
		if s := t.node.Status(); s.SnapshotIndex+1 < (held.First+held.Next+1)/2 && s.AppliedIndex > s.SnapshotIndex {
			_ = t.node.Snapshot().Error() // if the snapshot fails, the node logs the error
		}
	}()
	select {
	case <-done:
	case <-time.After(turnSilences * k.host.config.Silence):
	case <-k.host.closing:
	}
}
