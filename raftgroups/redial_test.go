package raftgroups

import (
	"fmt"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// This file tests when a host gives up the connection that its groups share, and dials again.

// A host rejoins its groups after its name has led to a stranger, although that one keeps running.
func TestHostIsFoundAfterItsNameLedElsewhere(t *testing.T) {
	for name, startStranger := range map[string]func(*cluster){
		"single server": func(c *cluster) {
			server := raft.NewNetworkTransportWithLogger(c.network.Listen("c"), 1, time.Second, hclog.NewNullLogger())
			c.Cleanup(func() { server.Close() })
		},
		"namesake with other groups":    func(c *cluster) { c.found(3, "c") },
		"namesake with the same groups": func(c *cluster) { c.found(3, abc...) },
	} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(c *cluster) {
				groups, other := c.found(3, abc...), newCluster(c.T)
				startStranger(other)
				c.kill("c")
				stop := c.relay("c", other)
				time.Sleep(5 * time.Minute)
				stop()
				c.start("c")
				c.write("c", 30*time.Second, groups...)
			})
		})
	}
}

// A namesake's empty group joins ours, while it refuses the others.
func TestHostIsFoundAfterAnEmptyNamesake(t *testing.T) {
	virtual(t, func(c *cluster) {
		groups, other := c.found(3, abc...), newCluster(c.T)
		other.start("c")
		other.open("c", groups[0], "c")
		c.kill("c")
		stop := c.relay("c", other)
		time.Sleep(30 * time.Second)
		stop()
		c.start("c")
		c.write("c", time.Minute, groups...)
	})
}

// Refusals are ordinary on the right host. They cost no election, and no connection unless they
// begin with it; such a connection is replaced a few times.
func TestRefusingGroupKeepsTheConnection(t *testing.T) {
	for name, refuse := range map[string]func(c *cluster, group string){
		"absent": func(c *cluster, group string) { c.stop(group, "c") },
		"of another cluster": func(c *cluster, group string) {
			c.remove(group, "c")
			c.open("c", group, "c")
			c.write("c", time.Minute, group)
		},
	} {
		for delay, mostDials := range map[time.Duration]int64{0: 6, time.Minute: 0} {
			t.Run(fmt.Sprint(name, " after ", delay), func(t *testing.T) {
				virtual(t, func(c *cluster) {
					groups := c.found(2, abc...)
					healthy, refusing := groups[0], groups[1]
					c.lead("a", healthy)
					c.lead("a", refusing)
					time.Sleep(delay)
					refuse(c, refusing)
					time.Sleep(time.Minute)
					dials, term := c.dials.Load(), c.hosts["a"].Node(healthy).CurrentTerm()
					for range 40 {
						c.write("a", time.Second, refusing)
						time.Sleep(15 * time.Second)
					}
					if more := c.dials.Load() - dials; more > mostDials {
						c.Errorf("the hosts have dialed %d times", more)
					}
					if now := c.hosts["a"].Node(healthy).CurrentTerm(); now != term {
						c.Errorf("the term of the healthy group went from %d to %d", term, now)
					}
				})
			})
		}
	}
}

// A connection whose first refusals have ended is sound. A new one might lead to a stranger.
func TestEndedRefusalsDoNotCount(t *testing.T) {
	virtual(t, func(c *cluster) {
		group := c.found(1, abc...)[0]
		c.lead("a", group)
		refuse := func() {
			c.stop(group, "c")
			c.write("a", time.Second, group)
			time.Sleep(time.Second)
			c.open("c", group, abc...)
		}
		refuse()
		time.Sleep(3 * time.Minute)
		dials := c.dials.Load()
		refuse()
		c.write("a", time.Second, group)
		time.Sleep(time.Minute)
		if more := c.dials.Load() - dials; more > 0 {
			c.Errorf("the hosts have dialed %d times", more)
		}
	})
}
