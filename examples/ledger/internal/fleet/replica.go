package fleet

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/raftstate"
)

// This file starts and erases this host's replicas. The caller holds Fleet.replicaLock.

// A replica describes this host's copy of a group, as of the last attempt to start it. It is zero
// if the host lacks the group.
type replica[S any] struct {
	isStored         bool      // The host has files of the group.
	hasFailedErasure bool      // The erasure has begun and failed, for instance on a full disk.
	joinedAt         time.Time // The start of a join or bootstrap, until a leader is known.
	err              error     // The reason why the replica has not started, or was stopped.

	// unsavedQuarantineReason says why the replica was stopped for an operator, until the file that
	// keeps it stopped across restarts is written.
	unsavedQuarantineReason string

	// shard is set for a shard's group, and directory for the group that lists the fleet's hosts
	// and shards.
	node      *raftnode.Node
	shard     *raftstate.Replica[S]
	directory *raftstate.Replica[directory]
}

// errNeedsOperator is wrapped by each error about a replica that only an operator's call may erase.
var errNeedsOperator = errors.New("the copy is kept until an operator discards it")

// markNeedsOperator wraps reason together with errNeedsOperator, which marks a replica that is
// never erased automatically: it stays until an operator discards it.
func markNeedsOperator(reason error) error { return fmt.Errorf("%w; %w", reason, errNeedsOperator) }

// A damagedHostError reports a replica with a damaged file. It matches errNeedsOperator, but does
// not advise discarding the replica: that would mend no file that the host's groups share.
type damagedHostError struct{}

// Unwrap returns errNeedsOperator, so that the replica is never erased automatically.
func (damagedHostError) Unwrap() error { return errNeedsOperator }

func (damagedHostError) Error() string {
	return "the replica has the condition file_damaged: keep the host running, back up, and then give the whole host a new directory"
}

// checkNeedsOperator returns an error if the replica, whose status is own, needs an operator: its
// node has failed, it is damaged, or its log or state contradicts the others', so that it may have
// the only right copy. Each such error matches errNeedsOperator, which forbids an automatic
// erasure.
func (r replica[S]) checkNeedsOperator(own raft.Status) error {
	switch {
	case errors.Is(r.err, errNeedsOperator):
		return r.err
	case r.node != nil && r.node.Err() != nil:
		return markNeedsOperator(r.node.Err())
	case integrityProblem(own, own.ID) == "file_damaged":
		return damagedHostError{}
	case integrityProblem(own, own.ID) != "":
		return markNeedsOperator(errors.New("the replica has the condition " + integrityProblem(own, own.ID)))
	}
	return nil
}

func (r replica[S]) status() raft.Status {
	if r.node == nil {
		return raft.Status{}
	}
	return r.node.Status()
}

func (r replica[S]) stop() error {
	if r.node == nil {
		return nil
	}
	return r.node.Shutdown(context.Background())
}

// startReplica starts or restarts a replica, and records the result in f.replicas. openNode is
// Host.Open or Host.Join, and hosts has the addresses to bootstrap with or to join; it is empty for
// a restart.
func (f *Fleet[S]) startReplica(group string, openNode func(string, raft.FSM, ...string) (*raftnode.Node, error), hosts ...string) error {
	if err := f.replicas.get(group).stop(); err != nil {
		return err
	}
	var r replica[S]
	open := func(fsm raft.FSM) (_ *raftnode.Node, err error) {
		r.node, err = openNode(group, fsm, hosts...)
		if err != nil {
			return nil, err
		}
		isNew := !f.replicas.get(group).isStored && len(hosts) > 0
		// A quarantine file keeps the replica stopped until an operator decides.
		if err := f.checkQuarantineFile(group, isNew, r.node.CurrentTerm()); err != nil {
			return nil, errors.Join(err, r.stop())
		}
		return r.node, nil
	}
	if logger := f.config.Host.Logger.With("group", group); group == f.directoryGroup {
		r.directory, r.err = directoryMachine.Start(logger, open)
	} else {
		r.shard, r.err = f.machine.Start(logger, open)
	}
	if errors.As(r.err, new(*raftgroups.DamagedReplicaError)) || errors.As(r.err, new(*raftgroups.HalfRemovedError)) {
		// The mark keeps the start from being retried.
		r.err = markNeedsOperator(r.err)
	}
	if len(hosts) > 0 {
		r.joinedAt = time.Now()
	}
	r.isStored = r.err == nil || slices.Contains(f.Host.Groups(), group)
	if r.isStored {
		f.replicas.set(group, r)
	} else {
		f.replicas.set(group, replica[S]{})
	}
	return r.err
}

// eraseIfUnchanged stops and erases a replica. seen is the status on which that decision rests. If
// the term or last index has changed since then, or the replica may have committed entries that the
// leader lacks, eraseIfUnchanged restarts the replica instead, and returns an error.
func (f *Fleet[S]) eraseIfUnchanged(group string, seen raft.Status, reason string) error {
	r := f.replicas.get(group)
	if err := r.stop(); err != nil {
		return err
	}
	// A DisputedIndex means that the replica may have committed entries which the leader lacks.
	if now := r.status(); now.LastIndex != seen.LastIndex || now.Term != seen.Term || now.DisputedIndex > 0 {
		return errors.Join(errors.New("the replica has changed, and is not erased"), f.startReplica(group, f.Host.Open))
	}
	return f.eraseReplica(group, reason)
}

// eraseReplica stops this host's replica of a group, and deletes its data. No other function
// deletes data. If the deletion fails, hasFailedErasure stays set, which makes the next pass over
// the groups try again.
func (f *Fleet[S]) eraseReplica(group, reason string) error {
	r := f.replicas.get(group)
	if err := r.stop(); err != nil {
		return err
	}
	f.config.Host.Logger.Info("erasing a replica", "group", group, "reason", reason)
	r.hasFailedErasure = true
	r.err = f.Host.Remove(group)
	if r.err == nil {
		r = replica[S]{}
	}
	f.replicas.set(group, r)
	return r.err
}
