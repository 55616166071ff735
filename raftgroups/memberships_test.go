package raftgroups

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/hostcall"
	"github.com/hashicorp/raft/internal/layout"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
)

// A host with a new disk needs the address of only one other host to find and join all its groups.
// That includes groups of which the other host is not a member.
func TestMemberships(t *testing.T) {
	virtual(t, func(c *cluster) {
		own := slices.Concat(c.found(2, "a", "b", "c"), c.found(2, "b", "c", "d"))
		c.found(1, "a", "b", "d")
		c.kill("c")
		fresh := c.boot("c", crashtest.NewDisk())
		found, err := fresh.Memberships(c.Context(), "a", "c")
		must(c, err)
		if got := slices.Sorted(maps.Keys(found)); !slices.Equal(got, own) {
			c.Fatalf("the groups are %q, want %q", got, own)
		}
		for group, hosts := range found {
			_, err := fresh.Join(group, new(counter), hosts...)
			must(c, err)
			must(c, fresh.WaitJoined(c.Context(), group))
		}
		c.kill("b")
		c.awaitSuccessors("c", "b", time.Minute, own...)
		c.write("c", time.Minute, own...)

		found, err = fresh.Memberships(c.Context(), "a")
		if err == nil || !strings.Contains(err.Error(), "groups may be missing: b: ") || len(found) != len(own) {
			c.Errorf("without b: %q, %v", found, err)
		}
		if _, err := fresh.Memberships(c.Context(), "c"); err == nil {
			c.Error("Memberships accepted a list with only the host's own address")
		}
	})
}

// A host with a new disk learns which groups exist, even those of which it is no member.
func TestFoundedGroups(t *testing.T) {
	virtual(t, func(c *cluster) {
		c.start(abc...)
		c.open("a", "unfounded", "a", "absent")
		fresh := c.hosts["c"]
		if got, err := fresh.FoundedGroups(c.Context(), "a", "b"); err != nil || len(got) > 0 {
			c.Errorf("before a bootstrap: %q, %v", got, err)
		}

		want := c.found(2, "a", "b")
		if got, err := fresh.FoundedGroups(c.Context(), "a"); err != nil || !slices.Equal(got, want) {
			c.Errorf("the groups are %q, want %q; %v", got, want, err)
		}

		c.kill("b")
		got, err := fresh.FoundedGroups(c.Context(), "a")
		if err == nil || !strings.Contains(err.Error(), "groups may be missing: ") || !slices.Equal(got, want) {
			c.Errorf("without b: %q, %v", got, err)
		}

		c.kill("c")
		if _, err := fresh.FoundedGroups(c.Context(), "a"); !errors.Is(err, ErrClosed) {
			c.Errorf("on a closed host: %v, want %v", err, ErrClosed)
		}
	})
}

func TestDescribeInPages(t *testing.T) {
	if len(hostcall.Group) <= layout.MaxGroupName {
		t.Error("hostcall.Group is short enough to collide with the name of a real group")
	}
	virtual(t, func(c *cluster) {
		c.start("a", "b")
		for i := range pageGroups + 1 {
			must(c, c.hosts["a"].withReplica(string([]byte{0xff, byte(i >> 8), byte(i)}), replica.stopAsking))
		}
		a := hostcall.Ask(c.Context(), c.hosts["b"].hostCalls.call, "a")
		must(c, a.Err)
		if got := hostcall.Groups([]hostcall.Answer{a}); len(a.Replicas) != pageGroups+1 || !slices.Equal(got, c.hosts["a"].Groups()) {
			c.Errorf("%d replicas of %d groups have arrived, want %d", len(a.Replicas), len(got), pageGroups+1)
		}
	})
}
