package raftstate

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

func TestPanicOfNewCommandKeepsTheWayBack(t *testing.T) {
	old := New[bank]("bank", Commands{"add": add{}})
	runCluster(t, old, 3, func(t *testing.T, c *cluster[bank]) {
		c.machine = New[bank]("bank", Commands{"add": add{}}, Commands{"divide": divide{}}).BeginWith(nil)
		for i := range 2 {
			c.restart(i)
			_, err := Call(c.context(), c.at(0), divide{})
			matches(t, err, []error{raft.ErrOldVersion, raft.ErrNoEffect})
			mentions(t, err, "divide by zero")
		}
		c.restart(2)
		c.read(2)

		// The command would pass a dry run on the follower's outdated state.
		leader := c.leader(0)
		mustCall(c, leader+1, add{1})
		c.network.Stall(c.address(leader + 1))
		mustCall(c, leader, add{-1})
		time.AfterFunc(50*time.Millisecond, func() { c.network.Resume(c.address(leader + 1)) })
		_, err := Call(c.context(), c.at(leader+1), divide{})
		matches(t, err, []error{raft.ErrNoEffect}, raft.ErrOldVersion)

		c.machine = old
		for i := range 3 {
			c.restart(i)
		}
	})
}
