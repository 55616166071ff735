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
	isStored          bool      // The host has files of the group.
	needsErasureRetry bool      // The erasure has begun and failed, for instance on a full disk.
	joinStartedAt     time.Time // The start of a join or bootstrap, until a leader is known.
	err               error     // The reason why the replica has not started, or was stopped.

	// unsavedQuarantineReason says why the replica was stopped for an operator, until the file that
	// keeps it stopped across restarts is written.
	unsavedQuarantineReason string

	node *raftnode.Node

	// The state machine is shardState in a shard's group, and directoryState in the group that
	// lists the fleet's hosts and shards. The other field is nil.
	shardState     *raftstate.Replica[S]
	directoryState *raftstate.Replica[directory]
}

// errNeedsOperator is wrapped by each error about a replica that only an operator's call may erase.
var errNeedsOperator = errors.New("the copy is kept until an operator discards it")

// markNeedsOperator wraps reason together with errNeedsOperator, which marks a replica that is
// never erased automatically: it stays until an operator discards it.
func markNeedsOperator(reason error) error { return fmt.Errorf("%w; %w", reason, errNeedsOperator) }

// A damagedFileError reports that a file which a replica needs is damaged. The error matches
// errNeedsOperator, but has other advice. All groups of a host share some files, and the damage may
// be in one of those. Discarding one replica would not mend such a file, so the text advises a new
// directory for the whole host.
type damagedFileError struct{}

// Unwrap returns errNeedsOperator, so that the replica is never erased automatically.
func (damagedFileError) Unwrap() error { return errNeedsOperator }

func (damagedFileError) Error() string {
	return "the replica has the condition file_damaged: keep the host running, back up, and then give the whole host a new directory"
}

// checkNeedsOperator returns an error if the replica's node has failed, if the replica is damaged,
// or if its log or state contradicts the others' and may be the only right copy. Each such error
// matches errNeedsOperator, which forbids an automatic erasure.
func (r replica[S]) checkNeedsOperator(ownStatus raft.Status) error {
	switch {
	case errors.Is(r.err, errNeedsOperator):
		return r.err
	case r.node != nil && r.node.Err() != nil:
		return markNeedsOperator(r.node.Err())
	case integrityProblem(ownStatus, ownStatus.ID) == "file_damaged":
		return damagedFileError{}
	case integrityProblem(ownStatus, ownStatus.ID) != "":
		return markNeedsOperator(errors.New("the replica has the condition " + integrityProblem(ownStatus, ownStatus.ID)))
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
// Host.Open or Host.Join, and addresses are those to bootstrap with or to join, or none for a
// restart.
func (f *Fleet[S]) startReplica(group string, openNode func(string, raft.FSM, ...string) (*raftnode.Node, error), addresses ...string) error {
	if err := f.replicas.get(group).stop(); err != nil {
		return err
	}
	var r replica[S]
	open := func(fsm raft.FSM) (_ *raftnode.Node, err error) {
		r.node, err = openNode(group, fsm, addresses...)
		if err != nil {
			return nil, err
		}
		isNew := !f.replicas.get(group).isStored && len(addresses) > 0
		// A quarantine file keeps the replica stopped until an operator decides.
		if err := f.checkQuarantineFile(group, isNew, r.node.CurrentTerm()); err != nil {
			return nil, errors.Join(err, r.stop())
		}
		return r.node, nil
	}
	if logger := f.config.Host.Logger.With("group", group); group == f.directoryGroup {
		r.directoryState, r.err = directoryMachine.Start(logger, open)
	} else {
		r.shardState, r.err = f.machine.Start(logger, open)
	}
	if errors.As(r.err, new(*raftgroups.DamagedReplicaError)) || errors.As(r.err, new(*raftgroups.HalfRemovedError)) {
		// errNeedsOperator keeps the start from being retried.
		r.err = markNeedsOperator(r.err)
	}
	if len(addresses) > 0 {
		r.joinStartedAt = time.Now()
	}
	r.isStored = r.err == nil || slices.Contains(f.Host.Groups(), group)
	if r.isStored {
		f.replicas.set(group, r)
	} else {
		f.replicas.set(group, replica[S]{})
	}
	return r.err
}

// eraseIfUnchanged stops and erases a replica whose term and last index are still those of
// expected, the status on which the decision to erase rests. If either has changed, or the replica
// disputes the leader's log, eraseIfUnchanged restarts the replica instead, and returns an error.
func (f *Fleet[S]) eraseIfUnchanged(group string, expected raft.Status, reason string) error {
	r := f.replicas.get(group)
	if err := r.stop(); err != nil {
		return err
	}
	// A DisputedIndex means that the replica may have committed entries which the leader lacks.
	if current := r.status(); current.LastIndex != expected.LastIndex || current.Term != expected.Term || current.DisputedIndex > 0 {
		return errors.Join(errors.New("the replica has changed, and is not erased"), f.startReplica(group, f.Host.Open))
	}
	return f.eraseReplica(group, reason)
}

// eraseReplica stops this host's replica of a group, and deletes its data. No other function
// deletes data. If the deletion fails, needsErasureRetry stays set, which makes the next pass over
// the groups try again.
func (f *Fleet[S]) eraseReplica(group, reason string) error {
	r := f.replicas.get(group)
	if err := r.stop(); err != nil {
		return err
	}
	f.config.Host.Logger.Info("erasing a replica", "group", group, "reason", reason)
	r.needsErasureRetry = true
	r.err = f.Host.Remove(group)
	if r.err == nil {
		r = replica[S]{}
	}
	f.replicas.set(group, r)
	return r.err
}
