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

	// No replica moves until the hosts have been the same for this many times Fleet.passInterval.
	stableHostsIntervals = 5

	// A join begins anew after this many times Fleet.passInterval without a leader.
	joinTimeoutIntervals = 10

	// A host that expects a change looks for it this many times per Fleet.passInterval.
	pollsPerInterval = 6
)

var errHostsChanging = errors.New("the set of hosts has just changed")

// A reconcilePass is one pass over all groups, in which this host takes its next action in each. No
// plan outlasts a pass, so a crash at any point leaves nothing to clean up. A group is one Raft
// cluster: a shard, or the fleet's list of hosts and shards.
type reconcilePass[S any] struct {
	*Fleet[S]
	directory     *directoryView // The list of hosts and shards, as read in this pass, or nil.
	numJoining    atomic.Int32   // The number of shards that this host is joining.
	hasProgressed atomic.Bool    // An action has succeeded, so the next pass comes sooner.
}

// noteProgress returns err, the result of an action, if the action has failed. Otherwise
// noteProgress makes the next pass over the groups come sooner, and returns stillPending: nil, or
// an error such as errJoining that says what the group still waits for.
func (p *reconcilePass[S]) noteProgress(err, stillPending error) error {
	if err != nil {
		return err
	}
	p.hasProgressed.Store(true)
	return stillPending
}

// A passResult is the result of one pass over all groups, for reports and operators' calls to read.
// It never changes.
type passResult struct {
	// pendingByGroup has an error for each group in which this host's work is under way or has
	// failed.
	pendingByGroup map[string]error

	// hasStableHosts is true if the fleet's list of hosts can be read, and has been the same for
	// long enough to move replicas.
	hasStableHosts bool

	peers []raftgroups.Peer // The hosts with which this one shares a group.
}

// reconcileLoop repeats passes over all groups until the host closes. In each pass this host takes
// its next action in every group. The pause between passes is f.passInterval, and a fraction of
// that just after an action has succeeded.
func (f *Fleet[S]) reconcileLoop() {
	ctx, cancel := context.WithCancel(context.Background())
	go func() { <-f.Host.Done(); cancel() }()
	for progressedAt := time.Now(); f.lockReplicas(ctx) == nil; {
		p := &reconcilePass[S]{Fleet: f}
		f.publishPassResult(p.reconcileAll(ctx))
		f.unlockReplicas()
		pause := f.passInterval
		if p.hasProgressed.Load() {
			progressedAt = time.Now()
		}
		if time.Since(progressedAt) < f.passInterval {
			pause /= pollsPerInterval
		}
		if !sleep(ctx, pause) {
			return
		}
	}
}

// reconcileAll takes this host's next action in the directory (the group that lists the fleet's
// hosts and shards), and then in each shard. It returns, by group, what is still under way or has
// failed, and whether the set of hosts has been stable for long enough to move replicas.
func (p *reconcilePass[S]) reconcileAll(ctx context.Context) (pending map[string]error, hasStableHosts bool) {
	err := p.reconcileDirectory(ctx)
	// reconcileDirectory has set p.directory if it could read the directory.
	if p.directory != nil {
		p.placement.update(p.shards, p.directory.eligibleHosts())
		hasStableHosts = time.Since(p.placement.changedAt) >= stableHostsIntervals*p.passInterval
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

// publishPassResult stores the result of a pass over all groups, and logs the replicas that newly
// need an operator. pending has, by group, what is under way or has failed. publishPassResult also
// caches the hosts' URLs from the directory, the fleet's list of hosts.
func (f *Fleet[S]) publishPassResult(pending map[string]error, hasStableHosts bool) {
	for id, h := range f.localDirectory().Hosts.All() {
		if h.Endpoint != "" {
			// With this cache, routing goes on if the directory forgets the host.
			f.endpointByHost.set(hostKey{id, h.AddressHash}, h.Endpoint)
		}
	}
	before := f.lastPass.Swap(&passResult{pending, hasStableHosts, f.Host.Status().Peers})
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
