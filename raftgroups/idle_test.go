package raftgroups

import (
	"bytes"
	"log/slog"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
)

// This file tests the situations in which an idle group needs to wake up and is most likely to fail
// to do so (R36, R37).

const silence = defaultSilence

// electionLimit is the longest election timeout plus time for one split vote.
const electionLimit = 2*silence + time.Second

func TestLeaderClosesOnALivingHost(t *testing.T) {
	virtual(t, func(c *cluster) {
		group := c.found(2, abc...)[0]
		leader, followers := c.roles(group)
		must(c, c.hosts[leader].Node(group).Raft.Shutdown().Error())
		c.awaitSuccessors(followers[0], leader, electionLimit, group)
	})
}

func TestReopenedFollowerLearnsTheCommitIndex(t *testing.T) {
	virtual(t, func(c *cluster) {
		group := c.found(1, abc...)[0]
		leader, followers := c.roles(group)
		c.write(leader, time.Second, group)
		time.Sleep(silence / 4)
		m := c.hosts[followers[0]]
		must(c, m.Node(group).Shutdown(c.Context()))
		c.open(followers[0], group)
		c.await("state on the follower", 2*silence, func() bool { return m.fsms[group].Load() == 2 })
	})
}

// The follower's snapshot has the last entry, so the leader has no higher index to tell it.
func TestReopenedFollowerWithASnapshotShowsTheCommitIndex(t *testing.T) {
	virtual(t, func(c *cluster) {
		group := c.found(1, abc...)[0]
		leader, followers := c.roles(group)
		c.write(leader, time.Second, group)
		time.Sleep(2 * silence)
		m := c.hosts[followers[0]]
		commit := m.Node(group).CommitIndex()
		must(c, m.Node(group).Snapshot().Error())
		must(c, m.Node(group).Shutdown(c.Context()))
		c.open(followers[0], group)
		c.await("the commit index", 2*silence, func() bool { return m.Node(group).CommitIndex() == commit })
	})
}

func TestGroupsWithoutAMajorityBlockNoOthers(t *testing.T) {
	virtual(t, func(c *cluster) {
		c.found(80, "a", "x")
		healthy := c.found(1, "a")[0]
		c.hosts["x"].stream.SetCut(true)
		time.Sleep(5 * silence)
		must(c, c.hosts["a"].Node(healthy).Shutdown(c.Context()))
		c.open("a", healthy)
		c.write("a", electionLimit, healthy)
	})
}

// A leader whose main loop hangs is replaced, and the other groups of its host keep working. The
// test runs in real time, because virtual time stops while a goroutine waits for the hung node's
// lock.
func TestHungLeaderIsReplaced(t *testing.T) {
	need.Slow(t)
	c := newCluster(t)
	var hangs atomic.Pointer[string]
	c.config.Silence = 200 * time.Millisecond
	for _, id := range abc {
		c.config.Logger = slog.New(logHook(func(r slog.Record) {
			if r.Message == "updating configuration" && hangs.CompareAndSwap(nil, &id) {
				<-t.Context().Done()
			}
		}))
		c.start(id)
	}
	groups := c.found(2, abc...)
	c.await("hung leader", time.Minute, func() bool {
		for _, m := range c.hosts {
			go m.Node(groups[0]).AddNonvoter("x", "x", 0, 0)
		}
		return hangs.Load() != nil
	})
	leader := *hangs.Load()
	c.awaitSuccessors(map[string]string{"a": "b", "b": "c", "c": "a"}[leader], leader, time.Minute, groups[0])
	c.await("read of another group on that host", time.Minute, func() bool {
		_, err := c.hosts[leader].Node(groups[1]).ReadIndex(t.Context())
		return err == nil
	})
}

func TestSilentMachineAndLongTimeouts(t *testing.T) {
	virtual(t, func(c *cluster) {
		c.config.Tune = func(_ string, conf *raft.Config) { conf.HeartbeatTimeout, conf.ElectionTimeout = 5*silence, 5*silence }
		group := c.found(1, abc...)[0]
		leader, followers := c.roles(group)
		c.hosts[leader].stream.SetCut(true)
		c.await("end of the leadership", silence+time.Second, func() bool { return c.hosts[leader].Status().Leading == 0 })
		c.awaitSuccessors(followers[0], leader, 5*electionLimit, group)
	})
}

func TestHostThatStartsLateCatchesUp(t *testing.T) {
	virtual(t, func(c *cluster) {
		groups := c.found(4, abc...)
		c.kill("c")
		c.awaitSuccessors("a", "c", time.Second, groups...)
		c.write("a", time.Second, groups...)
		time.Sleep(10 * silence)
		c.start("c")
		time.Sleep(silence / 2)
		for group, fsm := range c.hosts["c"].fsms {
			if fsm.Load() != 2 {
				c.Errorf("%s has applied %d of 2 commands", group, fsm.Load())
			}
		}
	})
}

func TestMemberAtADeadAddressDoesNotCount(t *testing.T) {
	virtual(t, func(c *cluster) {
		group := c.found(1, abc...)[0]
		leader, followers := c.roles(group)
		node := c.hosts[leader].Node(group)
		must(c, node.AddVoter(raft.ServerID(followers[0]), "nowhere", 0, 0).Error())
		c.kill(followers[1])
		c.await("end of the leadership", silence+time.Second, func() bool { return node.State() != raft.Leader })
	})
}

func TestIdleReplicaHasOneGoroutine(t *testing.T) {
	virtual(t, func(c *cluster) {
		c.found(6, abc...)
		// Wait until the connections that were used to create the groups have closed.
		time.Sleep(5 * silence)
		before := goroutinesInBubble()
		for _, id := range abc {
			for _, group := range c.hosts[id].Groups()[:2] {
				must(c, c.hosts[id].Node(group).Raft.Shutdown().Error())
			}
		}
		time.Sleep(5 * silence)
		if ended := before - goroutinesInBubble(); ended != 2*len(abc) {
			c.Errorf("two idle groups of three had %d goroutines", ended)
		}
	})
}

// goroutinesInBubble waits until all goroutines in the test's synctest bubble are blocked, and then
// counts them.
func goroutinesInBubble() int {
	synctest.Wait()
	stacks := make([]byte, 1<<20)
	return bytes.Count(stacks[:runtime.Stack(stacks, true)], []byte("synctest bubble"))
}

// Idle groups keep their leaders, write nothing, and report no peer as unreachable.
func TestIdleGroupsStay(t *testing.T) {
	virtual(t, func(c *cluster) {
		groups := c.found(6, abc...)
		a := c.hosts["a"]
		before := a.Status()
		time.Sleep(5 * time.Minute)
		if after := a.Status(); after.Disk.Syncs != before.Disk.Syncs || after.Leading != before.Leading || after.Peers[0].Unreachable > 0 {
			c.Errorf("before %+v\nafter  %+v", before, after)
		}
		c.write("a", time.Millisecond, groups...)
	})
}
