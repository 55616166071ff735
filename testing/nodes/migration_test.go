package nodes

import (
	"context"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// This file runs the code of docs/guides/migration.md.

func awaitCaughtUp(ctx context.Context, r *raft.Raft) error {
	commit := r.CommitIndex()
	for commit == 0 || r.AppliedIndex() < commit {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(10 * time.Millisecond):
		}
		if commit == 0 { // no leader has spoken since the start
			commit = r.CommitIndex()
		}
	}
	return nil
}

func TestLeadershipIsCheckedBesideAWaitingFSM(t *testing.T) {
	bubble(t, smallDelays, func(t *testing.T, c *cluster) {
		lead, _, index := c.settled()
		lead.fsm.apply.Hold()
		lead.Apply([]byte("b"), 0)
		c.wait("the commit", func() bool { return lead.CommitIndex() > index })
		if lead.State() != raft.Leader {
			t.Error("the leader does not know its role")
		}
		time.AfterFunc(time.Second, lead.fsm.apply.Release)
		err := lead.VerifyLeader().Error()
		if commands := len(lead.fsm.list()); commands != 2 || err != nil {
			t.Errorf("the read has seen %d commands, %v", commands, err)
		}
	})
}

// The restarted server's FSM is always behind the commit index, because the writes never pause.
func TestBusyServerIsFoundCaughtUp(t *testing.T) {
	bubble(t, smallDelays, func(t *testing.T, c *cluster) {
		lead, followers, _ := c.settled()
		n := followers[0]
		c.must(n.Snapshot())
		lead.fill(100)
		c.converge()
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		n.user = func(j *journal) raft.FSM { j.applyTime = 2 * time.Millisecond; return j }
		n.restart()
		go func() {
			for ; ctx.Err() == nil; time.Sleep(time.Millisecond) {
				lead.Apply([]byte("more"), 0)
			}
		}()
		if err := awaitCaughtUp(ctx, n.Raft); err != nil || len(n.fsm.list()) < 101 {
			t.Errorf("the wait ends with %v, and the server has %d of 101 commands", err, len(n.fsm.list()))
		}
	})
}
