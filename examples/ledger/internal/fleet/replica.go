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

// This file starts and erases this host's replicas. The caller holds the lock Fleet.turn.

// A replica describes this host's copy of a group, as of the last attempt to start it. It is zero
// if the host lacks the group.
type replica[S any] struct {
	isStored     bool
	isCondemned  bool      // The erasure has begun and failed, for instance on a full disk.
	joinedAt     time.Time // The time of a start with a list of hosts, until the replica has a leader.
	err          error     // The reason why the replica has not started, or was stopped.
	unsavedAside string    // The reason for setting the replica aside, until its aside file is written.

	// shard is set for a shard's group, and directory for the group that lists the fleet's hosts
	// and shards. An aside file is a marker that keeps a replica stopped for an operator.
	node      *raftnode.Node
	shard     *raftstate.Replica[S]
	directory *raftstate.Replica[directory]
}

// errKept is wrapped by each error about a replica that only an operator's call may erase.
var errKept = errors.New("the copy is kept until an operator discards it")

// kept wraps reason together with errKept, which marks a replica that is never erased
// automatically: it stays until an operator discards it.
func kept(reason error) error { return fmt.Errorf("%w; %w", reason, errKept) }

// A damagedHostError reports a replica with a damaged file. It matches errKept, the mark of
// replicas that need an operator, but does not advise discarding the replica: that would mend no
// file that the host's groups share.
type damagedHostError struct{}

// Unwrap returns errKept, which marks a replica that needs an operator and is never erased
// automatically.
func (damagedHostError) Unwrap() error { return errKept }

func (damagedHostError) Error() string {
	return "the replica has the condition file_damaged: keep the host running, back up, and then give the whole host a new directory"
}

// trouble returns an error if the replica, whose status is own, needs an operator: its node has
// failed, it is damaged, or its log or state contradicts the others', so that it may have the only
// right copy. Each such error matches errKept, which forbids an automatic erasure.
func (r replica[S]) trouble(own raft.Status) error {
	switch {
	case errors.Is(r.err, errKept):
		return r.err
	case r.node != nil && r.node.Err() != nil:
		return kept(r.node.Err())
	// suspicion returns the name of the damage or the contradiction, or "".
	case suspicion(own, own.ID) == "file_damaged":
		return damagedHostError{}
	case suspicion(own, own.ID) != "":
		return kept(errors.New("the replica has the condition " + suspicion(own, own.ID)))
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

// start starts or restarts a replica, and records the result in f.replicas. how is Host.Open or
// Host.Join, and hosts has the addresses to bootstrap with or to join; it is empty for a restart.
func (f *Fleet[S]) start(group string, how func(string, raft.FSM, ...string) (*raftnode.Node, error), hosts ...string) error {
	if err := f.replicas.get(group).stop(); err != nil {
		return err
	}
	var r replica[S]
	open := func(fsm raft.FSM) (_ *raftnode.Node, err error) {
		r.node, err = how(group, fsm, hosts...)
		if err != nil {
			return nil, err
		}
		// A marker file may say that the replica must stay stopped until an operator decides.
		if err := f.applyAsideFile(group, !f.replicas.get(group).isStored && len(hosts) > 0, r.node.CurrentTerm()); err != nil {
			return nil, errors.Join(err, r.stop())
		}
		return r.node, nil
	}
	if logger := f.config.Host.Logger.With("group", group); group == f.directory {
		r.directory, r.err = directories.Start(logger, open)
	} else {
		r.shard, r.err = f.machine.Start(logger, open)
	}
	if errors.As(r.err, new(*raftgroups.DamagedReplicaError)) || errors.As(r.err, new(*raftgroups.HalfRemovedError)) {
		// kept marks the error as one that needs an operator, so the start is not retried.
		r.err = kept(r.err)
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

// eraseUnchanged stops and erases a replica. seen is the status on which that decision rests. If
// the term or last index has changed since then, or the replica may have committed entries that the
// leader lacks, eraseUnchanged restarts the replica instead, and returns an error.
func (f *Fleet[S]) eraseUnchanged(group string, seen raft.Status, reason string) error {
	r := f.replicas.get(group)
	if err := r.stop(); err != nil {
		return err
	}
	// A DisputedIndex means that the replica may have committed entries which the leader lacks.
	if now := r.status(); now.LastIndex != seen.LastIndex || now.Term != seen.Term || now.DisputedIndex > 0 {
		return errors.Join(errors.New("the replica has changed, and is not erased"), f.start(group, f.Host.Open))
	}
	return f.erase(group, reason)
}

// erase stops this host's replica of a group, and deletes its data. No other function deletes data.
// If the deletion fails, isCondemned stays set, which makes the next pass over the groups try
// again.
func (f *Fleet[S]) erase(group, reason string) error {
	r := f.replicas.get(group)
	if err := r.stop(); err != nil {
		return err
	}
	f.config.Host.Logger.Info("erasing a replica", "group", group, "reason", reason)
	r.isCondemned = true
	r.err = f.Host.Remove(group)
	if r.err == nil {
		r = replica[S]{}
	}
	f.replicas.set(group, r)
	return r.err
}
