package raftgroups

import (
	"errors"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// All other members leave a group while the host a is down. The group that then runs on d tells a
// of its removal only if it is the same cluster.
func TestReplicaLearnsThatItsGroupHasMoved(t *testing.T) {
	for _, isSame := range []bool{true, false} {
		virtual(t, func(c *cluster) {
			group := c.found(1, abc...)[0]
			c.found(1, "b", "d")
			c.kill("a")
			if isSame {
				node, err := c.hosts["d"].Join(group, new(counter), "b", "c")
				must(c, errors.Join(err, c.hosts["d"].WaitJoined(c.Context(), group)))
				for _, id := range abc {
					must(c, node.HaveServerRemoved(c.Context(), raft.ServerID(id)))
					time.Sleep(20 * time.Second)
				}
			} else {
				node := c.open("d", group, "d")
				for range 20 {
					c.write("d", time.Minute, group)
				}
				must(c, node.AddNonvoter("e", "e", 0, 0).Error())
			}
			for _, id := range abc[1:] {
				if node := c.hosts[id].Node(group); node != nil {
					must(c, node.Shutdown(c.Context()))
				}
				must(c, c.hosts[id].Remove(group))
			}
			time.Sleep(5 * time.Minute)
			c.start("a")
			time.Sleep(time.Minute)
			if removed := c.hosts["a"].Status().Removed; (len(removed) == 1) != isSame {
				c.Errorf("same cluster: %t; a was removed from %q", isSame, removed)
			}
		})
	}
}
