package fuzzy

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// This file writes to the clusters of a history, and checks their FSMs.

const (
	acknowledgedWrite event = "acknowledged write"
	withoutCommands   event = "cluster without commands"
)

// lineage identifies a cluster for the test's checks, independently of the cluster ID that its
// servers have. Creating a cluster or recovering one with RecoverCluster begins a new lineage.
type lineage struct {
	name string

	// parent is the cluster that this cluster was recovered from; nil if it was newly created.
	parent *lineage

	survivor raft.ServerID // the server that was recovered
	forkedAt int           // the number of the last command before the recovery
	kept     [][]byte      // the commands that must never be lost; guarded by history.mu

	// isIdle is true if the cluster gets no commands, like that of a service that only elects a
	// leader.
	isIdle atomic.Bool
}

// newLineage returns the lineage of a new cluster. One in four gets no commands.
func (h *history) newLineage(name string) *lineage {
	l := &lineage{name: name}
	if h.oneIn(4) {
		l.isIdle.Store(true)
		h.note(withoutCommands, l)
	}
	return l
}

func (l *lineage) String() string { return l.name }

// owns reports whether a command was proposed to this cluster, or to its parent before the
// recovery.
func (l *lineage) owns(command []byte) bool {
	name, digits, _ := strings.Cut(string(command), " ")
	number, _ := strconv.Atoi(digits)
	return name == l.name || l.parent != nil && number <= l.forkedAt && l.parent.owns(command)
}

// replica is one incarnation of a server, which lasts from the server's start until its crash.
type replica struct {
	*raft.Raft
	name    string
	lineage *lineage
	fsm     recorder
}

// recorder is an FSM that can list the commands in its state.
type recorder interface{ Logs() [][]byte }

func (r *replica) String() string { return r.name }

// fork returns the lineage of the new cluster that RecoverCluster creates from the stopped replica
// survivor.
func (h *history) fork(survivor *replica) *lineage {
	h.mu.Lock()
	defer h.mu.Unlock()
	l := &lineage{name: survivor.lineage.name + "'", parent: survivor.lineage, survivor: survivor.Status().ID, forkedAt: h.commands, kept: survivor.fsm.Logs()}
	l.isIdle.Store(survivor.lineage.isIdle.Load())
	return l
}

// write proposes a new command through a replica, which need not be the leader. A cluster that gets
// no commands must show in another way that it works: by a barrier on the leader, or else by a
// read.
func (h *history) write(r *replica) error {
	ctx, cancel := context.WithTimeout(context.Background(), 2*electionTimeout)
	defer cancel()
	if r.lineage.isIdle.Load() {
		_, err := r.ReadIndex(ctx)
		if err == nil && r.State() == raft.Leader {
			err = r.Barrier(electionTimeout).Error()
		}
		return err
	}
	h.mu.Lock()
	h.commands++
	command := fmt.Appendf(nil, "%s %d", r.lineage, h.commands)
	h.mu.Unlock()
	if _, _, err := r.Propose(ctx, command); err != nil {
		return fmt.Errorf("a write through %s: %w", r, err)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.events[acknowledgedWrite]++
	r.lineage.kept = append(r.lineage.kept, command)
	return nil
}

// writeBeside starts a write in the background, through a replica chosen at random. It does nothing
// if replicas is empty. The write may fail.
func (h *history) writeBeside(replicas []*replica) {
	if len(replicas) > 0 {
		r := pick(h, replicas)
		h.calls.Go(func() { _ = h.write(r) })
	}
}

// checkCommands fails the history if a replica's FSM has a command of another cluster.
func (h *history) checkCommands(r *replica) {
	for _, command := range r.fsm.Logs() {
		if !r.lineage.owns(command) {
			h.fail(foreignCommand, "%s of cluster %s has applied %q", r, r.lineage, command)
		}
	}
}

// settle waits until a cluster has accepted a write, and all its replicas have the same
// commands and the same cluster ID. It then checks that no acknowledged write is missing, and
// reports whether the history is free of failures.
func (h *history) settle(replicas []*replica) bool {
	h.mu.Lock()
	kept := slices.Clone(replicas[0].lineage.kept)
	h.mu.Unlock()
	if !h.await(func() error { return h.write(pick(h, replicas)) }) || !h.await(func() error { return h.disagreement(replicas) }) {
		for _, r := range replicas {
			h.tell("%s: %+v", r, r.Status())
		}
		return false
	}
	applied := replicas[0].fsm.Logs()
	for _, command := range kept {
		if !slices.ContainsFunc(applied, func(c []byte) bool { return bytes.Equal(c, command) }) {
			h.fail(lostWrite, "%s lacks %q", replicas[0], command)
		}
	}
	h.tell("settled: %v with the ID %v", replicas, replicas[0].Status().Cluster)
	return !h.hasFailed()
}

// disagreement returns an error unless the replicas have the same commands and the same cluster ID,
// and have logs that they have applied to the end.
func (h *history) disagreement(replicas []*replica) error {
	first := replicas[0]
	id, commands := first.Status().Cluster, first.fsm.Logs()
	for _, r := range replicas {
		switch st := r.Status(); {
		case st.LastIndex == 0: // such a replica would still join any cluster
			return fmt.Errorf("%s has no log", r)
		case st.AppliedIndex < st.LastIndex || !slices.EqualFunc(r.fsm.Logs(), commands, bytes.Equal):
			return fmt.Errorf("%s has applied %q up to index %d of %d, and %s %q", r, r.fsm.Logs(), st.AppliedIndex, st.LastIndex, first, commands)
		case st.Cluster != id || id == 0 && h.sabotage != withoutIDs:
			return fmt.Errorf("%s has the ID %v, and %s %v", r, st.Cluster, first, id)
		}
	}
	return nil
}

// leaderAmong returns the replica that is the leader in the highest term, or nil if no replica is a
// leader.
func leaderAmong(replicas []*replica) (leader *replica) {
	for _, r := range replicas {
		if r.State() == raft.Leader && (leader == nil || r.CurrentTerm() > leader.CurrentTerm()) {
			leader = r
		}
	}
	return leader
}

// seats reports whether r lists the server as a voter. The read replica need only be a member.
func (r *replica) seats(srv *server) bool {
	return slices.ContainsFunc(r.Status().Members, func(m raft.Member) bool { return m.ID == srv.id && (m.Voter || m.ID == readReplica) })
}

// seat calls AddVoter, or AddNonvoter for the read replica.
func (r *replica) seat(srv *server) raft.Future {
	if srv.id == readReplica {
		return r.AddNonvoter(srv.id, srv.addr, 0, electionTimeout)
	}
	return r.AddVoter(srv.id, srv.addr, 0, electionTimeout)
}

func votersOf(r *raft.Raft) (voters []raft.ServerID) {
	for _, member := range r.Status().Members {
		if member.Voter {
			voters = append(voters, member.ID)
		}
	}
	return voters
}
