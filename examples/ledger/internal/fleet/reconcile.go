package fleet

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft/raftgroups"
)

const (
	// maxConcurrentJoins is the number of shards in which a host catches up at a time.
	maxConcurrentJoins = 16

	// No replica moves until the hosts have been the same for this many times
	// Fleet.reconcileInterval.
	stableHostsIntervals = 5

	// A join begins anew after this many times Fleet.reconcileInterval without a leader.
	joinTimeoutIntervals = 10

	// A host that expects a change looks for it this many times per Fleet.reconcileInterval.
	pollsPerInterval = 6
)

// pollInterval returns the short pause after which a host that expects a change looks again.
func (f *Fleet[S]) pollInterval() time.Duration { return f.reconcileInterval / pollsPerInterval }

// joinTimeout returns how long a joining replica may know no leader before its join begins anew.
func (f *Fleet[S]) joinTimeout() time.Duration { return joinTimeoutIntervals * f.reconcileInterval }

var errHostsChanging = errors.New("the set of hosts has just changed")

// A reconcilePass is one pass of the background loop, in which this host takes its next action in
// each shard and in the group that lists the hosts. No plan outlasts a pass, so a crash at any
// point leaves nothing to clean up.
type reconcilePass[S any] struct {
	*Fleet[S]
	directory          *directoryView // The list of hosts and shards, as read in this pass, or nil.
	numJoiningShards   atomic.Int32   // The number of shards that this host is joining.
	hasActionSucceeded atomic.Bool    // An action has succeeded, so the next pass comes sooner.
}

// recordActionResult returns err if an action has failed. After a success it makes the next pass
// over the groups come sooner, and returns stillPending, which says what the group still waits for,
// or is nil.
func (p *reconcilePass[S]) recordActionResult(err, stillPending error) error {
	if err != nil {
		return err
	}
	p.hasActionSucceeded.Store(true)
	return stillPending
}

// A reconcileResult is the result of one pass over all groups, for reports and operators' calls to
// read. It never changes.
type reconcileResult struct {
	// pendingByGroup has an error for each group in which this host's work is under way or has
	// failed.
	pendingByGroup map[string]error

	// hasStableHosts is true if the fleet's list of hosts can be read, and has been the same for
	// long enough to move replicas.
	hasStableHosts bool

	peers []raftgroups.Peer // The hosts with which this one shares a group.
}

// reconcileLoop makes passes over all groups until the host closes. In each pass this host takes
// its next action in every group. The pauses between passes are shorter for a while after an action
// has succeeded.
func (f *Fleet[S]) reconcileLoop() {
	ctx, cancel := context.WithCancel(context.Background())
	go func() { <-f.Host.Done(); cancel() }()
	for progressedAt := time.Now(); f.lockReplicas(ctx) == nil; {
		p := &reconcilePass[S]{Fleet: f}
		f.publishReconcileResult(p.reconcileAll(ctx))
		f.unlockReplicas()
		pause := f.reconcileInterval
		if p.hasActionSucceeded.Load() {
			progressedAt = time.Now()
		}
		if time.Since(progressedAt) < f.reconcileInterval {
			pause = f.pollInterval()
		}
		if !sleep(ctx, pause) {
			return
		}
	}
}

// reconcileAll takes this host's next action in the directory (the group that lists the fleet's
// hosts and shards), and then in each shard. pending has an error for each group in which work is
// under way or has failed. hasStableHosts says that the hosts have been the same for long enough to
// move replicas.
func (p *reconcilePass[S]) reconcileAll(ctx context.Context) (pending map[string]error, hasStableHosts bool) {
	err := p.reconcileDirectory(ctx)
	// reconcileDirectory has set p.directory if it could read the directory.
	if p.directory != nil {
		p.placement.update(p.shards, p.directory.eligibleHosts())
		hasStableHosts = time.Since(p.placement.hostsChangedAt) >= stableHostsIntervals*p.reconcileInterval
		if !hasStableHosts {
			err = errHostsChanging
		}
	}
	pending = p.reconcileShards(ctx, hasStableHosts)
	if err != nil {
		pending[p.directoryGroup] = err
	}
	return pending, hasStableHosts
}

// publishReconcileResult stores the result of a pass over all groups, logs the replicas that newly
// need an operator, and caches the hosts' URLs for clients. pending has an error for each group in
// which work is under way or has failed.
func (f *Fleet[S]) publishReconcileResult(pending map[string]error, hasStableHosts bool) {
	for id, h := range f.localDirectory().Hosts.All() {
		if h.Endpoint != "" {
			// With this cache, routing goes on if the directory forgets the host.
			f.endpointByHost.set(hostKey{id, h.AddressHash}, h.Endpoint)
		}
	}
	before := f.lastReconcile.Swap(&reconcileResult{pending, hasStableHosts, f.Host.Status().Peers})
	for group, err := range pending {
		if errors.Is(err, errNeedsOperator) && !errors.Is(before.pendingByGroup[group], errNeedsOperator) {
			f.config.Host.Logger.Error("a replica needs an operator", "group", group, "error", err)
		}
	}
}

// lockReplicas acquires the lock under which replicas are started and erased, or fails when ctx is
// done. unlockReplicas releases the lock.
func (f *Fleet[S]) lockReplicas(ctx context.Context) error {
	select {
	case f.replicaLock <- none{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// unlockReplicas releases the lock under which replicas are started and erased.
func (f *Fleet[S]) unlockReplicas() { <-f.replicaLock }

// forEachGroup calls do for every group, up to 128 at a time, and returns the errors of the failed
// calls by group.
func forEachGroup(groups []string, do func(group string) error) map[string]error {
	var calls sync.WaitGroup
	errs, slots := make([]error, len(groups)), make(chan none, 128)
	for i, group := range groups {
		slots <- none{}
		calls.Go(func() { errs[i] = do(group); <-slots })
	}
	calls.Wait()
	failed := map[string]error{}
	for i, err := range errs {
		if err != nil {
			failed[groups[i]] = err
		}
	}
	return failed
}

// sleep waits for d or until ctx ends, and returns false if ctx has ended.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}
