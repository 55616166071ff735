package raft

import (
	"errors"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/protocol/health"
	"github.com/hashicorp/raft/internal/storage/snapdir"
	"github.com/hashicorp/raft/internal/vfs"
)

// The pause after a snapshot that did not fit outlasts the deletion of the failed file, and ends
// with new space.
func TestUnfitSnapshotIsSentAfterAPause(t *testing.T) {
	for _, full := range []error{snapdir.ErrTooLarge, vfs.FullErrors()[0]} {
		l := staged(t, "cluster 3").node("n1").raft.leading
		p := l.peers[0]
		p.sending = &outgoingSnapshot{peer: p, leaderTerm: l.leaderTerm, to: p.server, sent: l.now.Add(-time.Minute)}
		l.handleSnapshotSent(snapshotSentEvent{outgoing: p.sending, err: errors.New(full.Error())})
		p.reported = DiskLow | DiskFull
		if l.retrySnapshots(p, new(AppendEntriesResponse)); p.retryAt.Sub(l.now) != time.Minute {
			t.Errorf("%v: the leader does not pause for a minute", full)
		}
		l.now = l.now.Add(10 * time.Second)
		if l.retrySnapshots(p, new(AppendEntriesResponse)); p.retryAt.After(l.now) {
			t.Errorf("%v: the pause goes on although the follower has new space", full)
		}
	}
}

func TestUnfitSnapshotIsReportedUntilThereIsRoom(t *testing.T) {
	s := newSpaceStage(t)
	s.watch(fixedSpace(ampleSpace), "n2")
	n := s.node("n2").raft
	in := &incomingSnapshot{rpc: RPC{RespChan: make(chan RPCResponse, 1)}, req: &InstallSnapshotRequest{LastLogIndex: 100, LastLogTerm: n.hard.term, Size: ampleSpace}}
	n.handleSnapshotReceived(snapshotReceivedEvent{incoming: in, err: snapdir.ErrTooLarge})
	for _, free := range []int64{ampleSpace, testDisk} {
		s.watch(fixedSpace(free), "n2")
		c, flags := n.conditions(), n.reportedFlags(n.now)
		if want := free == ampleSpace; c.Has(health.SnapshotTooLarge) != want || (flags&DiskLow != 0) != want {
			t.Errorf("with %d bytes free, the conditions are %q and the flags %v", free, c, flags)
		}
	}
}

// The snapshot is from a Restore of an earlier leader, and the cluster has gone on without it.
func TestUnfitSnapshotOfAnAbandonedRestoreIsForgotten(t *testing.T) {
	s := newSpaceStage(t)
	n := s.node("n2").raft
	n.noteUnfit(&InstallSnapshotRequest{LastLogIndex: restoreJump, LastLogTerm: n.hard.term}, snapdir.ErrTooLarge)
	if s.perform("apply n1 a", "wait 100ms n1"); n.space.unfit.err == nil {
		t.Error("a commit in the snapshot's term has ended the condition")
	}
	if s.perform("crash n1", "wait 5s", "lead n3"); n.space.unfit.err != nil {
		t.Errorf("after a commit in a later term the server still reports: %v", n.space.unfit.err)
	}
}
