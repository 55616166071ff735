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
	maxJoins    = 16 // The number of shards in which a host catches up at a time.
	settleTicks = 5  // How long the hosts must be the same before anything moves.
	rejoinTicks = 10 // How long a join may go without a leader before it begins anew.
	hurry       = 6  // How many times as often rounds follow each other after a step.
)

var errSettling = errors.New("the set of hosts has just changed")

// A round is one pass over all groups, in which this host takes its next step in each. No plan
// outlasts a round, so a crash at any point leaves nothing to clean up. A group is one Raft
// cluster: a shard, or the fleet's list of hosts and shards.
type round[S any] struct {
	*Fleet[S]
	view       *view        // The list of hosts and shards, as read in this round, or nil.
	joins      atomic.Int32 // The number of shards that this host is joining.
	hasStepped atomic.Bool  // An action has succeeded, so the next round comes sooner.
}

// noteStep returns err, the result of an action, if the action has failed. Otherwise noteStep makes
// the next pass over the groups come sooner, and returns next: nil, or an error such as errJoining
// that says what the group still waits for.
func (r *round[S]) noteStep(err, next error) error {
	if err != nil {
		return err
	}
	r.hasStepped.Store(true)
	return next
}

// An outcome is the result of one pass over all groups, for reports and operators' calls to read.
// It never changes.
type outcome struct {
	// The directory is the fleet's replicated list of hosts and shards. peers are the hosts with
	// which this one shares a group.
	pending   map[string]error // What this host is still doing or cannot do, by group.
	isSettled bool             // The directory works, and has had the same hosts for a while.
	peers     []raftgroups.Peer
}

// run repeats rounds until the host closes. A round is one pass over all groups, in which this host
// takes its next step in each. Rounds follow each other once a tick, and hurry times as often just
// after one has changed something.
func (f *Fleet[S]) run() {
	ctx, cancel := context.WithCancel(context.Background())
	go func() { <-f.Host.Done(); cancel() }()
	// takeTurn and endTurn acquire and release the lock for starting and erasing replicas.
	for steppedAt := time.Now(); f.takeTurn(ctx) == nil; {
		r := &round[S]{Fleet: f}
		f.publish(r.run(ctx))
		f.endTurn()
		pause := f.tick
		if r.hasStepped.Load() {
			steppedAt = time.Now()
		}
		if time.Since(steppedAt) < f.tick {
			pause /= hurry
		}
		if !sleep(ctx, pause) {
			return
		}
	}
}

// run takes this host's next step in the directory (the group that lists the fleet's hosts and
// shards), and then in each shard. It returns, by group, what is still under way or has failed, and
// whether the set of hosts has been stable for long enough to move replicas.
func (r *round[S]) run(ctx context.Context) (pending map[string]error, isSettled bool) {
	err := r.tendDirectory(ctx)
	// tendDirectory has set r.view if it could read the directory.
	if r.view != nil {
		r.placement.update(r.shards, r.view.candidates())
		isSettled = time.Since(r.placement.since) >= settleTicks*r.tick
		if !isSettled {
			err = errSettling
		}
	}
	pending = r.tendShards(ctx, isSettled)
	if err != nil {
		pending[r.directory] = err
	}
	return pending, isSettled
}

// publish stores the outcome of a pass over all groups, and logs the replicas that newly need an
// operator. pending has, by group, what is under way or has failed, and isSettled says whether the
// set of hosts is stable. publish also caches the hosts' URLs from the directory, the fleet's list
// of hosts.
func (f *Fleet[S]) publish(pending map[string]error, isSettled bool) {
	for id, h := range f.localView().Hosts.All() {
		if h.Endpoint != "" {
			f.endpoints.set(hostAt{id, h.AddressHash}, h.Endpoint) // Routing goes on if the directory forgets the host.
		}
	}
	before := f.last.Swap(&outcome{pending, isSettled, f.Host.Status().Peers})
	for group, err := range pending {
		if errors.Is(err, errKept) && !errors.Is(before.pending[group], errKept) {
			f.config.Host.Logger.Error("a replica needs an operator", "group", group, "error", err)
		}
	}
}

// takeTurn acquires the lock under which replicas are started and erased, or fails when ctx is
// done. endTurn releases the lock.
func (f *Fleet[S]) takeTurn(ctx context.Context) error {
	select {
	case f.turn <- none{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// endTurn releases the lock for starting and erasing replicas, which takeTurn has acquired.
func (f *Fleet[S]) endTurn() { <-f.turn }

// each calls do for every group, up to 128 at a time, and returns the errors of the failed calls by
// group.
func each(groups []string, do func(group string) error) map[string]error {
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
