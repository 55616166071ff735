package fleet

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/hashicorp/raft"
)

// A callError says why an operator's call is wrong, or unsafe now.
type callError struct {
	status int
	text   string
}

func (e *callError) Error() string { return e.text }

// invalid returns the error for an operator's call with a wrong argument (HTTP status 400).
func invalid(format string, args ...any) error {
	return &callError{http.StatusBadRequest, fmt.Sprintf(format, args...)}
}

// refused returns the error for an operator's call that is unsafe now (HTTP status 409).
func refused(format string, args ...any) error {
	return &callError{http.StatusConflict, fmt.Sprintf(format, args...)}
}

func (f *Fleet[S]) errNoShard(name string) error {
	return invalid("there is no shard %q: the shards are %s to %s", name, f.shards[0], f.shards[len(f.shards)-1])
}

// SetRetired has all replicas moved off a host, or undoes that. The [Report] says when the host may
// be stopped. Also retire a host that is gone for good.
func (f *Fleet[S]) SetRetired(ctx context.Context, id raft.ServerID, isRetired bool) error {
	v, err := f.currentView(ctx)
	if err != nil {
		return err
	}
	if known := f.knownHosts(v); !slices.Contains(known, id) {
		return invalid("there is no host %q: the hosts are %q", id, known)
	}
	return f.changeDirectory(ctx, retire{id, isRetired})
}

// Discard erases this host's replica of a group, if that replica is reported as needing an operator
// and another host leads the group. With force, Discard erases any replica that does not serve,
// even the last copy, and either of two groups with one name.
//
// If the host should have the group, it then gets a new replica.
func (f *Fleet[S]) Discard(ctx context.Context, group string, force bool) error {
	if f.checkNames([]string{group}) != nil {
		return f.errNoShard(group)
	}
	// takeTurn acquires the lock for starting and erasing replicas.
	if err := f.takeTurn(ctx); err != nil {
		return err
	}
	defer f.endTurn()
	r := f.replicas.get(group)
	// survey asks all known hosts about the group.
	own, s := r.status(), f.survey(group, f.addresses(f.localView()), 0)
	// isKept is true if the background loop has last reported that the replica needs an operator.
	isKept := errors.Is(f.last.Load().pending[group], errKept)
	switch leader := s.leader; {
	case !r.isStored:
		return refused("%s has no replica of %s: call the host that has it", f.id, group)
	// The replica serves, and no host runs another cluster with this name, so even force is
	// refused.
	case !isKept && isLed(own) && !s.hasRival(own):
		return refused("the replica of %s on %s is not reported as damaged or disputing", group, f.id)
	case !isKept && !force:
		return refused("the replica of %s on %s is not reported as damaged or disputing: force=true erases it anyway, "+
			"even if it is the last copy or has writes that the others lack, so read this host's page and save the files first", group, f.id)
	case !force && (leader.ID == "" || leader.ID == f.id):
		return refused("no other host leads %s, so this may be the last copy: start the other hosts, or save the files and pass force=true", group)
	// The leader's cluster is clearly the right one only if it alone comes from a recovery.
	case !force && isForeign(own, leader) && (wasRecovered(own) || !wasRecovered(leader)):
		return refused("%s leads another group named %s, and either may be the right one: back both up, and pass force=true for the wrong one", leader.ID, group)
	}
	// If the group is the fleet's list of hosts, its next replica needs a new snapshot.
	f.savedHosts = ""
	return f.erase(group, "an operator has discarded it")
}
