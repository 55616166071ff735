package rafttest

import (
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/internal/gate"
)

// ErrCrashed is returned by every store that was obtained from a [Disk] before its latest crash.
var ErrCrashed = errors.New("the disk has crashed")

// Disk wraps the stores of one server and injects faults into them. The underlying stores hold the
// durable content. The server uses the wrappers from LogStore, StableStore and SnapshotStore, which
// are valid until the next Crash. A wrapper implements [raft.MonotonicLogStore],
// [raft.CommitTrackingLogStore] or [raft.BatchStableStore] exactly if the underlying store does.
//
// A new Disk has no faults. Faults affect only writes, that is, changes to the log, the stable
// store or a snapshot. Reads never block, and fail only after a crash. All methods may be called
// from any goroutine.
type Disk struct {
	// Immutable: the underlying stores, which survive crashes.
	logs   raft.LogStore
	stable raft.StableStore
	snaps  raft.SnapshotStore

	gate gate.Gate // blocks writes while the disk is made to hang

	mu            sync.Mutex
	rng           *rand.Rand
	latency       span
	failure       error // the error of log and snapshot writes, see Fail
	stableFailure error
	lying         bool
	volatile      []lie // acknowledged writes that a crash may still undo, oldest first
	boot          *boot
	counts        DiskCounts
}

// DiskCounts counts the writes and faults of a [Disk].
type DiskCounts struct {
	LogWrites      int // calls of StoreLog, StoreLogs and DeleteRange
	StableWrites   int // calls of Set, SetUint64 and SetAll
	SnapshotWrites int // calls of Create, and of a sink's Write and Close
	Failed         int // writes that failed because of Fail or FailStable
	Crashes        int
	Torn           int // writes that a crash or Fail left partly done
	Forgotten      int // writes that were acknowledged and lost, see SetLying
}

// NewDisk returns a disk on top of the given stores, which hold the durable content. seed seeds its
// random choices. logs and stable may be the same object.
func NewDisk(logs raft.LogStore, stable raft.StableStore, snaps raft.SnapshotStore, seed uint64) *Disk {
	return &Disk{
		logs: logs, stable: stable, snaps: snaps,
		rng:  rand.New(rand.NewPCG(seed, 0)),
		boot: newBoot(),
	}
}

// NewMemDisk returns an empty in-memory disk. Its log store tracks the commit index, its stable
// store supports SetAll, and its snapshot store retains one snapshot.
func NewMemDisk(seed uint64) *Disk {
	store := raft.NewInmemCommitTrackingStore()
	return NewDisk(store, store, raft.NewInmemSnapshotStore(), seed)
}

// SetLatency makes each write take a time between min and max before it reaches the
// store.
func (d *Disk) SetLatency(min, max time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.latency = newSpan(min, max)
}

// Hang makes writes block until Release or a crash. After Release the blocked writes proceed.
func (d *Disk) Hang() { d.gate.Hold() }

// Release unblocks the writes that Hang holds up.
func (d *Disk) Release() { d.gate.Release() }

// Fail makes log and snapshot writes fail with err, including writes in progress. As on a full
// disk, a failed append or deletion may be partly done, without leaving a gap. Fail(nil) ends the
// fault.
func (d *Disk) Fail(err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.failure = err
}

// FailStable makes writes to the stable store fail with err and have no effect, including writes in
// progress. FailStable(nil) ends the fault.
func (d *Disk) FailStable(err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.stableFailure = err
}

// SetLying makes the disk acknowledge writes before they are durable. A crash then picks a random
// point within the last tenth of a second, and undoes all writes after that point, if there are
// any. Compacting the log or finishing a snapshot makes all earlier writes durable.
//
// No cluster is safe on such a disk. Use it to verify that your checks detect lost writes.
func (d *Disk) SetLying(lying bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.lying, d.volatile = lying, nil
}

// Counts returns how many writes and faults the disk has had so far.
func (d *Disk) Counts() DiskCounts {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.counts
}
