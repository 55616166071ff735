package rafttest

import (
	"fmt"
	"testing"

	"github.com/hashicorp/raft"
)

// The network carries the cluster ID to every server, and the disks keep it through a crash.
func TestClusterIDSurvivesCrash(t *testing.T) {
	inBubble(t, MakeClusterOpts{Peers: 3}, func(t *testing.T, c *Cluster) {
		acknowledge(c, "first")
		var id raft.ClusterID
		c.WaitFor("one ID on all servers", func() error {
			id = c.Leader().Status().Cluster
			for _, n := range c.Nodes() {
				if got := n.Raft().Status().Cluster; got != id || id == 0 {
					return fmt.Errorf("%s has %v, and the leader %v", n.ID(), got, id)
				}
			}
			return nil
		})
		// A server stores the cluster ID before it applies later entries.
		c.WaitForApplied(acknowledge(c, "second"))
		for _, n := range c.Nodes() {
			n.Crash()
		}
		for _, n := range c.Nodes() {
			c.Network().Isolate(n.Address())
			if err := n.Start(); err != nil {
				t.Fatal(err)
			}
			if got := n.Raft().Status().Cluster; got != id {
				t.Errorf("%s has the ID %v after a crash, want %v", n.ID(), got, id)
			}
		}
	})
}
