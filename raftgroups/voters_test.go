package raftgroups

import (
	"context"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/testkit/crashtest"
)

// A host gets a new disk, and opens its groups with a list of only itself. The groups are idle, so
// only batched heartbeats reach that host.
func TestReplicaThatWasFoundedAloneGetsItsGroupsVoters(t *testing.T) {
	virtual(t, func(c *cluster) {
		c.start(abc...)
		groups := c.found(6, abc...)
		c.write("a", time.Minute, groups...)
		time.Sleep(time.Minute)
		c.kill("c")
		host := c.boot("c", crashtest.NewDisk())
		for _, group := range groups {
			node := c.open("c", group, "c")
			c.await("the list of three", time.Minute, func() bool {
				return len(node.Status().Members) == 3 && host.fsms[group].Load() == c.hosts["a"].fsms[group].Load()
			})
		}
		c.kill("a")
		c.kill("b")
		for _, group := range groups {
			ctx, cancel := context.WithTimeout(c.Context(), 10*time.Second)
			if _, _, err := host.Node(group).Propose(ctx, nil); err == nil {
				c.Errorf("c takes a write of %s by itself", group)
			}
			cancel()
		}
	})
}
