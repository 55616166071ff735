package fleet

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/hashicorp/raft"
)

// An operatorCallError says why an operator's call is wrong, or unsafe now.
type operatorCallError struct {
	httpStatus int
	text       string
}

func (e *operatorCallError) Error() string { return e.text }

// badArgumentErrorf returns the error for an operator's call with a wrong argument (HTTP status
// 400).
func badArgumentErrorf(format string, args ...any) error {
	return &operatorCallError{http.StatusBadRequest, fmt.Sprintf(format, args...)}
}

// refusalErrorf returns the error for an operator's call that is unsafe now (HTTP status 409).
func refusalErrorf(format string, args ...any) error {
	return &operatorCallError{http.StatusConflict, fmt.Sprintf(format, args...)}
}

func (f *Fleet[S]) unknownShardError(name string) error {
	return badArgumentErrorf("there is no shard %q: the shards are %s to %s", name, f.shards[0], f.shards[len(f.shards)-1])
}

// SetRetired has all replicas moved off a host, or undoes that. The [Report] says when the host may
// be stopped. Also retire a host that is gone for good.
func (f *Fleet[S]) SetRetired(ctx context.Context, id raft.ServerID, isRetired bool) error {
	v, err := f.readDirectory(ctx)
	if err != nil {
		return err
	}
	if hosts := f.knownHosts(v); !slices.Contains(hosts, id) {
		return badArgumentErrorf("there is no host %q: the hosts are %q", id, hosts)
	}
	return f.applyDirectoryCommand(ctx, retire{id, isRetired})
}

// Discard erases this host's replica of a group, at an operator's request. If the host should have
// the group, it then gets a new replica.
//
// Without force, another host must lead the group, and the replica must be reported as needing an
// operator: it is damaged, or its data contradicts that of the other replicas.
//
// With force, Discard also erases a replica that knows no leader, even if it is the last copy. If
// two Raft clusters run under the group's name, force allows erasing a replica of either one.
func (f *Fleet[S]) Discard(ctx context.Context, group string, force bool) error {
	if f.checkGroupNames([]string{group}) != nil {
		return f.unknownShardError(group)
	}
	if err := f.lockReplicas(ctx); err != nil {
		return err
	}
	defer f.unlockReplicas()
	r := f.replicas.get(group)
	ownStatus := r.status()
	survey := f.surveyGroup(group, f.knownAddresses(f.localDirectory()), waitForAllHosts)
	needsOperator := errors.Is(f.lastReconcile.Load().pendingByGroup[group], errNeedsOperator)
	switch leaderStatus := survey.leaderStatus; {
	case !r.isStored:
		return refusalErrorf("%s has no replica of %s: call the host that has it", f.hostID, group)
	// The replica is sound and knows a leader, and no host runs another cluster with this name, so
	// even force is refused.
	case !needsOperator && knowsLeader(ownStatus) && !survey.hasOtherClusterID(ownStatus):
		return refusalErrorf("the replica of %s on %s is not reported as damaged or disputing", group, f.hostID)
	case !needsOperator && !force:
		return refusalErrorf("the replica of %s on %s is not reported as damaged or disputing: force=true erases it anyway, "+
			"even if it is the last copy or has writes that the others lack, so read this host's page and save the files first", group, f.hostID)
	case !force && (leaderStatus.ID == "" || leaderStatus.ID == f.hostID):
		return refusalErrorf("no other host leads %s, so this may be the last copy: start the other hosts, or save the files and pass force=true", group)
	// The leader's cluster is clearly the right one only if it alone comes from a recovery.
	case !force && haveDifferentClusterIDs(ownStatus, leaderStatus) && (wasRecovered(ownStatus) || !wasRecovered(leaderStatus)):
		return refusalErrorf("%s leads another group named %s, and either may be the right one: back both up, and pass force=true for the wrong one", leaderStatus.ID, group)
	}
	// This host takes a snapshot of the fleet's list of hosts whenever that list differs from
	// hostsInSnapshot. Clear the field, since the erasure may delete that snapshot. If the group is
	// a shard, this only costs one needless snapshot.
	f.hostsInSnapshot = ""
	return f.eraseReplica(group, "an operator has discarded it")
}
