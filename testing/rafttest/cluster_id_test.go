package rafttest

import (
	"fmt"
	"strings"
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

// CheckTransport accepts a transport that drops the field Cluster, and rejects one that
// changes it.
func TestCheckTransportClusterField(t *testing.T) {
	keep := func(field uint64) uint64 { return field }
	drop := func(uint64) uint64 { return 0 }
	for _, tt := range []struct {
		name              string
		request, response func(uint64) uint64
		isGarbled         bool
	}{
		{"dropped", drop, drop, false},
		{"dropped in requests", drop, keep, false},
		{"cut to 32 bits", func(f uint64) uint64 { return f & (1<<32 - 1) }, keep, true},
		{"without its lowest bit", keep, func(f uint64) uint64 { return f &^ 1 }, true},
		{"rounded", func(f uint64) uint64 { return f &^ (1<<11 - 1) }, keep, true},
		{"made up", keep, func(f uint64) uint64 { return max(f, 1) }, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			checks := faultyTransports(func() faultyTransport {
				return faultyTransport{append: func(t *raft.InmemTransport, target raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
					sent := *req
					sent.Cluster = tt.request(sent.Cluster)
					err := t.AppendEntries("", target, &sent, resp)
					resp.Cluster = tt.response(resp.Cluster)
					return err
				}}
			}, func(*raft.InmemTransport) {})
			var findings []string
			for _, c := range checks {
				if c.name == "EveryField" || c.name == "RequestIsTheReceivers" || c.name == "Heartbeats" {
					findings = append(findings, examine(c, t.TempDir(), checkLimit).findings...)
				}
			}
			got := strings.Join(findings, "\n")
			if tt.isGarbled && !strings.Contains(got, "Cluster is") || !tt.isGarbled && got != "" {
				t.Errorf("the checks say %q", got)
			}
		})
	}
}
