package raftgroups

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// auditedCounter is a counter with a digest.
type auditedCounter struct{ counter }

func (c *auditedCounter) Digest() (string, func(context.Context) ([]byte, error)) {
	count := c.Load()
	return "counter/1", func(context.Context) ([]byte, error) { return fmt.Append(nil, count), nil }
}

// State comparisons identify the diverged replicas of idle groups, and afterwards the groups use no
// more traffic or goroutines than before (R41).
func TestDivergedReplicasOfIdleGroups(t *testing.T) {
	const interval = 2 * time.Minute
	virtual(t, func(c *cluster) {
		c.config.Tune = func(_ string, conf *raft.Config) { conf.CompareInterval = interval }
		c.start(abc...)
		groups, fsms := []string{"leader", "follower", "healthy", "unused"}, map[[2]string]*auditedCounter{}
		for _, group := range groups {
			for _, id := range abc {
				fsms[[2]string{group, id}] = new(auditedCounter)
				_, err := c.hosts[id].Open(group, fsms[[2]string{group, id}], abc...)
				must(c, err)
			}
		}
		c.write("a", time.Minute, groups[:3]...)
		// idleCost measures the hosts' traffic and counts their goroutines, after all groups have
		// become idle.
		idleCost := func(span time.Duration) (sent int64, goroutines int) {
			time.Sleep(5 * silence)
			syncs, before := c.hosts["a"].Status().Disk.Syncs, c.sent.Load()
			if time.Sleep(span); c.hosts["a"].Status().Disk.Syncs != syncs {
				c.Errorf("idle groups have written to the disk within %v", span)
			}
			return (c.sent.Load() - before) / int64(span.Seconds()), goroutinesInBubble()
		}
		sent, goroutines := idleCost(30 * time.Second)

		leader, _ := c.roles("leader")
		_, followers := c.roles("follower")
		wrong := map[string][]raft.ServerID{"leader": {raft.ServerID(leader)}, "follower": {raft.ServerID(followers[0])}}
		for group, ids := range wrong {
			fsms[[2]string{group, string(ids[0])}].Add(1)
		}
		time.Sleep(interval)
		for _, group := range groups {
			for _, id := range abc {
				switch s := c.hosts[id].Node(group).Status(); {
				case (s.Comparison == nil) != (group == "unused"):
					c.Errorf("%s on %s has the comparison %+v", group, id, s.Comparison)
				case s.Comparison == nil:
				case !slices.Equal(s.Comparison.Diverged, wrong[group]), s.Diverged != slices.Contains(wrong[group], raft.ServerID(id)):
					c.Errorf("%s on %s has Diverged %v after %+v, and %v is wrong", group, id, s.Diverged, s.Comparison, wrong[group])
				case s.Diverged && s.Role == raft.RoleLeader:
					c.Errorf("%s has diverged, and still leads %s", id, group)
				}
			}
		}
		if sentNow, goroutinesNow := idleCost(2 * interval); sentNow > sent*3/2 || goroutinesNow > goroutines+len(abc) {
			c.Errorf("idle hosts send %d bytes a second with %d goroutines; before the comparisons %d with %d", sentNow, goroutinesNow, sent, goroutines)
		}
	})
}
