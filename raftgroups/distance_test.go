package raftgroups

import (
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/testkit/distant"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/testkit/simnet"
)

// distantCluster starts the hosts a, b and c on a network with delays. Each sync of their disks
// takes flush.
func distantCluster(t *testing.T, network *simnet.Network, flush time.Duration) *cluster {
	c := newCluster(t)
	for _, id := range abc {
		m, config := &machine{drive: crashtest.NewDisk(), fsms: map[string]*counter{}}, c.config
		config.ID, config.Stream, config.BalanceDisabled = id, network.Listen(id), true
		var err error
		m.Host, err = open(config, m.fileSystem())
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

func TestDistantLatency(t *testing.T) {
	need.Slow(t)
	distant.CheckLatency(t, startDistantGroup)
}

func TestDistantBurstOnAThinLine(t *testing.T) { distant.CheckBurst(t, startDistantGroup) }

// A burst in many groups that share a thin line succeeds, and their leaders stay.
func TestDistantBurstInManyGroups(t *testing.T) {
	distant.Continents.Run(t, func(t *testing.T, network *simnet.Network) {
		c := distantCluster(t, network, distant.Continents.Flush)
		terms := map[*raft.Raft]uint64{}
		for _, group := range c.found(12, abc...) {
			leader := c.hosts[c.leader("a", group)].Node(group).Raft
			if c.leader("a", group) != "a" {
				must(t, leader.LeadershipTransferToServer("a", "a").Error())
			}
			leader = c.hosts["a"].Node(group).Raft
			distant.Arrive(t, leader, distant.Write, 5, 4) // the pipelines open
			terms[leader] = leader.CurrentTerm()
		}
		var bursts sync.WaitGroup
		write := func(r *raft.Raft) error { return r.Apply(make([]byte, 1<<10), 0).Error() }
		for leader := range terms {
			bursts.Go(func() { distant.Arrive(t, leader, distant.Write, 5, 4) })
		}
		bursts.Wait()
		network.SetConnRate(distant.ThinLine)
		for leader := range terms {
			bursts.Go(func() { distant.Arrive(t, leader, write, 300, 20) })
		}
		bursts.Wait()
		for leader, term := range terms {
			if leader.State() != raft.Leader || leader.CurrentTerm() != term {
				t.Errorf("a leader of term %d is now a %v in term %d", term, leader.State(), leader.CurrentTerm())
			}
		}
	})
}
