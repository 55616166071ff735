package health_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/internal/testkit/healthlab"
)

// This file tests the decisions that the leader and elections take from the conditions.

// withVoters runs a test on a cluster that has the given number of voters.
func withVoters(t *testing.T, voters int, test func(t *testing.T, l *healthlab.Lab, leader *healthlab.Server)) {
	synctest.Test(t, func(t *testing.T) {
		l := healthlab.New(healthlab.Layout{Servers: 3})
		defer func() {
			if err := l.Close(); err != nil {
				t.Error(err)
			}
		}()
		leader := l.Leader()
		for _, s := range l.Others(leader)[voters-1:] {
			if err := leader.Node().RemoveServer(raft.ServerID(s.ID), 0, 0).Error(); err != nil {
				t.Fatal(err)
			}
		}
		test(t, l, leader)
	})
}

// A leader without a majority that takes entries fails its commands, and can still remove the
// voter.
func TestLeaderRemovesAVoterThatTakesNoEntries(t *testing.T) {
	withVoters(t, 2, func(t *testing.T, l *healthlab.Lab, leader *healthlab.Server) {
		n, failing := leader.Node(), l.Others(leader)[0]
		caseOf(health.DiskFails).Cause(l, failing)
		if err := n.Apply(nil, 0).Error(); !errors.Is(err, raft.ErrLeadershipLost) || n.State() != raft.Leader {
			t.Errorf("Apply returns %v, and the server is %v", err, n.State())
		}
		if err := errors.Join(n.RemoveServer(raft.ServerID(failing.ID), 0, 0).Error(), n.Apply(nil, 0).Error()); err != nil {
			t.Error(err)
		}
	})
}

// A brief refusal fails no command, and only delays a removal that depends on the refusing voter.
func TestBriefRefusalIsOnlyADelay(t *testing.T) {
	withVoters(t, 3, func(t *testing.T, l *healthlab.Lab, leader *healthlab.Server) {
		n, others, fails := leader.Node(), l.Others(leader), caseOf(health.DiskFails)
		fails.Cause(l, others[0])
		fails.Cause(l, others[1])
		write := n.Apply(nil, 0)
		time.Sleep(time.Second)
		removal := n.RemoveServer(raft.ServerID(others[1].ID), 0, 0)
		time.Sleep(time.Second)
		if len(n.Status().Members) != 3 {
			t.Error("the removal has begun while the remaining voter refuses entries")
		}
		fails.Cure(l, others[0])
		if err := errors.Join(write.Error(), removal.Error()); err != nil {
			t.Error(err)
		}
	})
}

// A leader keeps leading through a hung write exactly if the other voters are no majority, even if
// they are down.
func TestLeaderWithAHungWrite(t *testing.T) {
	for voters := 1; voters <= 3; voters++ {
		withVoters(t, voters, func(t *testing.T, l *healthlab.Lab, leader *healthlab.Server) {
			n, term, hangs := leader.Node(), leader.Node().CurrentTerm(), caseOf(health.DiskHangs)
			if voters == 3 {
				l.Others(leader)[0].Stop()
			}
			hangs.Cause(l, leader)
			write := n.Apply(nil, 0)
			time.Sleep(2 * time.Minute)
			leads := n.State() == raft.Leader && n.CurrentTerm() == term
			hangs.Cure(l, leader)
			if err := write.Error(); leads != (voters < 3) || leads && err != nil {
				t.Errorf("with %d voters, the leader stays: %t, and the write returns %v", voters, leads, err)
			}
		})
	}
}

// When the leader dies, the follower that is up to date takes over at once, whichever has the lower
// ID.
func TestReplayingServerLetsAnotherGoFirst(t *testing.T) {
	for i := range 2 {
		withVoters(t, 3, func(t *testing.T, l *healthlab.Lab, leader *healthlab.Server) {
			replaying, ready := l.Others(leader)[i], l.Others(leader)[1-i]
			caseOf(health.Replaying).Cause(l, replaying)
			time.Sleep(3 * time.Second)
			leader.Stop()
			if time.Sleep(time.Second / 2); l.Leader() != ready {
				t.Errorf("%v leads, and %s replays its log", l.Leader(), replaying)
			}
		})
	}
}

// A leader whose FSM hangs hands over, but not for a command that takes long on every server.
func TestLeaderWithAHungFSM(t *testing.T) {
	for _, isEverywhere := range []bool{false, true} {
		withVoters(t, 3, func(t *testing.T, l *healthlab.Lab, leader *healthlab.Server) {
			for _, s := range l.Members {
				if s == leader || isEverywhere {
					s.ApplyTime.Store(int64(3 * time.Minute))
				}
			}
			leader.Node().Apply(nil, 0)
			if time.Sleep(4 * time.Minute); (l.Leader() == leader) != isEverywhere {
				t.Errorf("the command is slow everywhere: %t; %s led before it, and %v leads after it", isEverywhere, leader, l.Leader())
			}
		})
	}
}
