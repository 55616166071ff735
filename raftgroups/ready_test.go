package raftgroups

import (
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/testkit/crashtest"
)

func (c *cluster) expectRequired(id string, want ...string) {
	c.Helper()
	if got, err := c.hosts[id].groupsRequiredForReadiness(); err != nil || !slices.Equal(got, want) {
		c.Errorf("the readiness of %s waits for %q (%v), want %q", id, got, err, want)
	}
}

func (c *cluster) restart(id string) {
	c.kill(id)
	c.start(id)
}

func TestUnfoundedGroupStaysExemptAfterARestart(t *testing.T) {
	virtual(t, func(c *cluster) {
		old := c.found(1, "a")[0]
		c.open("a", "new", "a", "b")
		c.expectRequired("a", old)
		c.restart("a")
		c.expectRequired("a", old)

		c.remove(old, "a")
		c.expectRequired("a", "new") // the host has nothing else

		c.start("b")
		c.open("b", "new", "a", "b")
		c.write("a", time.Minute, "new")
		c.open("a", "other", "a")
		c.restart("a")
		c.expectRequired("a", "new", "other")
	})
}

func TestInterruptedRefillIsNotExempt(t *testing.T) {
	for name, refill := range map[string]func(c *cluster, group string){
		"Join": func(c *cluster, group string) { c.join("c", group, "a") },
		"Open": func(c *cluster, group string) { c.open("c", group, abc...) },
	} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(c *cluster) {
				group := c.found(1, abc...)[0]
				for _, id := range abc {
					c.kill(id)
				}
				c.boot("c", crashtest.NewDisk())
				refill(c, group)
				c.open("c", "own", "c")
				time.Sleep(time.Minute)
				c.restart("c")
				c.expectRequired("c", group, "own")
			})
		})
	}
}
