package raftgroups

import (
	"maps"
	"testing"
	"time"
)

// leaders returns the leader of each group, as a host sees it.
func (c *cluster) leaders(witness string, groups []string) map[string]string {
	of := map[string]string{}
	for _, group := range groups {
		of[group] = c.leader(witness, group)
	}
	return of
}

func TestLeadersReturnToARestartedHost(t *testing.T) {
	for _, isDisabled := range []bool{false, true} {
		virtual(t, func(c *cluster) {
			c.config.BalanceDisabled = isDisabled
			c.start("a", "b", "c")
			groups := c.found(30, "a", "b", "c")
			c.write("a", time.Minute, groups...)
			first := c.leaders("a", groups)
			if time.Sleep(time.Minute); !maps.Equal(c.leaders("a", groups), first) {
				t.Fatal("a new group's first leader has moved")
			}
			must(t, c.hosts["c"].Close(c.Context()))
			c.start("c")
			time.Sleep(45 * time.Second)
			if maps.Equal(c.leaders("a", groups), first) == isDisabled {
				t.Errorf("BalanceDisabled is %t; the leaders were %v, and are %v", isDisabled, first, c.leaders("a", groups))
			}
		})
	}
}

func TestDrainingOverridesAChosenLeader(t *testing.T) {
	virtual(t, func(c *cluster) {
		c.start("a", "b", "c")
		groups := c.found(10, "a", "b", "c")
		c.write("a", time.Minute, groups...)
		for _, group := range groups {
			c.lead("a", group)
		}
		c.hosts["a"].coordinator.SetDraining(true)
		time.Sleep(10 * time.Second)
		for group, leader := range c.leaders("b", groups) {
			if leader == "a" || leader == "" {
				t.Errorf("%q leads %s", leader, group)
			}
		}
	})
}
