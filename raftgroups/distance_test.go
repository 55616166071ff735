package raftgroups

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/testkit/distant"
	"github.com/hashicorp/raft/internal/testkit/simnet"
)

// distantCluster starts the hosts a, b and c on a network with delays. Each sync of their disks takes flush.
func distantCluster(t *testing.T, network *simnet.Network, flush time.Duration) *cluster {
	c := newCluster(t)
	for _, id := range abc {
		m, config := &machine{drive: crashtest.NewDisk(), fsms: map[string]*counter{}}, c.config
		config.ID, config.Stream, config.BalanceDisabled = id, network.Listen(id), true
		var err error
		m.Host, err = open(config, hookedDisk{m.drive, m})
		must(t, err)
		m.beforeSync(func() error { time.Sleep(flush); return nil })
		c.hosts[id] = m
	}
	return c
}

func startDistantGroup(t *testing.T, network *simnet.Network, flush time.Duration) (leader, follower *raft.Raft) {
	c := distantCluster(t, network, flush)
	group := c.found(1, abc...)[0]
	id, followers := c.roles(group)
	return c.hosts[id].Node(group).Raft, c.hosts[followers[0]].Node(group).Raft
}

func TestDistantLatency(t *testing.T) { distant.CheckLatency(t, startDistantGroup) }

func TestDistantBurstOnAThinLine(t *testing.T) { distant.CheckBurst(t, startDistantGroup) }
