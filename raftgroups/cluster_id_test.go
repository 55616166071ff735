package raftgroups

import (
	"io"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
)

// This file tests how cluster IDs keep groups of the same name apart (R38).

// A leftover replica of a deleted group cannot disturb a new group of the same name, even if the
// replica comes back with a later term and a longer log.
func TestDeletedGroupStaysOutOfItsNamesake(t *testing.T) {
	virtual(t, func(c *cluster) {
		group := c.found(1, abc...)[0]
		for _, id := range slices.Repeat(abc, 3) {
			c.lead(id, group)
			c.write(id, time.Second, group)
		}
		c.kill("c")
		c.remove(group, "a", "b")
		c.open("a", group, "a", "b")
		c.open("b", group, "a", "b")
		c.write("a", time.Minute, group)
		c.start("c")
		c.stop(group, "b")
		time.Sleep(time.Minute)
		c.open("b", group)
		if c.write("a", time.Minute, group); c.hosts["a"].fsms[group].Load() != 2 {
			c.Errorf("the new group counts %d of its 2 commands", c.hosts["a"].fsms[group].Load())
		}
	})
}

// A follower of a different cluster must not confirm a leader's batched heartbeats. The test
// creates two clusters whose groups have the same name, members, leader, term and index. It then
// redirects the first leader's connections to the follower in the second cluster.
func TestNamesakeConfirmsNoBatchedHeartbeat(t *testing.T) {
	virtual(t, func(c *cluster) {
		var twins [2]*cluster
		var group string
		for i := range twins {
			twins[i] = newCluster(c.T)
			group = twins[i].found(1, "a", "b")[0]
		}
		ours, theirs := twins[0].hosts["a"].Node(group).Status(), twins[1].hosts["a"].Node(group).Status()
		if ours.Leader.ID != theirs.Leader.ID || ours.Term != theirs.Term || ours.LastIndex != theirs.LastIndex || ours.Cluster == theirs.Cluster {
			c.Fatalf("the two groups must differ only in their cluster ID:\n%+v\n%+v", ours, theirs)
		}
		leader, follower := string(ours.Leader.ID), map[raft.ServerID]string{"a": "b", "b": "a"}[ours.Leader.ID]
		twins[0].kill(follower)
		twins[0].relay(raft.ServerAddress(follower), twins[1])
		time.Sleep(3 * silence)
		if twins[0].hosts[leader].Node(group).State() == raft.Leader {
			c.Error("the follower of another group keeps the leader in office")
		}
	})
}

// relay accepts connections to addr, and forwards them to the same address in the network of
// another cluster. stop frees addr, and leaves the connections open.
func (c *cluster) relay(addr raft.ServerAddress, to *cluster) (stop func()) {
	listener, dialer := c.network.Listen(addr), to.network.Listen("relay")
	stop = sync.OnceFunc(func() { listener.Close() })
	c.Cleanup(stop)
	pass := func(dst, src net.Conn) {
		io.Copy(dst, src)
		dst.Close()
	}
	go func() {
		for in, err := listener.Accept(); err == nil; in, err = listener.Accept() {
			if out, err := dialer.Dial(addr, 0); err != nil {
				in.Close()
			} else {
				go pass(in, out)
				go pass(out, in)
			}
		}
	}()
	return stop
}

// Groups become idle and keep their leaders even if one host, leader or follower, has cluster IDs
// disabled.
func TestGroupsWithAHostWithoutIDsStayIdle(t *testing.T) {
	need.Slow(t)
	for _, hadIDs := range []bool{false, true} {
		virtual(t, func(c *cluster) {
			var groups []string
			if hadIDs {
				groups = c.found(3, abc...)
				c.kill("c")
			}
			c.config.Tune = func(_ string, conf *raft.Config) { conf.ClusterIDDisabled = true }
			c.start("c")
			c.config.Tune = nil
			if !hadIDs {
				groups = c.found(3, abc...)
			}
			c.write("c", time.Minute, groups...)
			for i, group := range groups {
				c.lead(abc[i], group)
			}
			time.Sleep(15 * silence)
			sent := c.sent.Load()
			time.Sleep(time.Minute)
			sent = c.sent.Load() - sent
			for i, group := range groups {
				if leader := c.leader("c", group); leader != abc[i] {
					c.Errorf("the leader of a group went from %s to %q", abc[i], leader)
				}
			}

			alike := newCluster(c.T)
			for i, group := range alike.found(3, abc...) {
				alike.lead(abc[i], group)
			}
			time.Sleep(15 * silence)
			usual := alike.sent.Load()
			time.Sleep(time.Minute)
			if usual = alike.sent.Load() - usual; sent > usual*11/10 {
				c.Errorf("the hosts have sent %d bytes in a minute, and hosts that all have IDs %d", sent, usual)
			}
		})
	}
}
