package raftgroups

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/distant"
	"github.com/hashicorp/raft/internal/testkit/simnet"
)

func TestCallsDoNotOvertakeQueuedCommands(t *testing.T) { distant.CheckOrder(t, startDistantGroup) }

func TestReadsEndAtRemoval(t *testing.T) { distant.CheckReadsAtRemoval(t, startDistantGroup) }

// The last batches of a host's groups must not add up to more than their common line can carry.
func TestTransfersOfManyGroupsShareAThinLine(t *testing.T) {
	distant.Regions.Run(t, func(t *testing.T, network *simnet.Network) {
		c := distantCluster(t, network, 5*time.Millisecond)
		var leaders []*raft.Raft
		for _, group := range c.found(12, abc...) {
			leader := c.hosts["a"].Node(group).Raft
			if c.leader("a", group) != "a" {
				must(t, leader.HaveLeadershipTransferred(t.Context(), "a"))
			}
			distant.Arrive(t, leader, distant.Write, 5, 4) // the pipelines open
			leaders = append(leaders, leader)
		}
		network.SetConnRate(distant.ThinLine)
		var transfers []raft.Future
		for _, leader := range leaders {
			distant.Queue(leader, 50, 1000)
			transfers = append(transfers, leader.LeadershipTransfer())
		}
		for _, transfer := range transfers {
			must(t, transfer.Error())
		}
	})
}
