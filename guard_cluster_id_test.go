package raft

import (
	"testing"

	"github.com/hashicorp/raft/internal/protocol/clusterid"
)

// A bound server that has a leader lets no outsider without a cluster ID raise its term (rule 8).
func TestBoundServerRefusesOutsiderWithoutID(t *testing.T) {
	member, outsider := serverRef{"n1", "a:1"}, serverRef{"n1", "b:1"}
	members := configEntry{config: Configuration{Servers: []Server{{ID: member.id, Address: member.addr}}}}
	c := clusterIdentity{record: clusterid.Record{Tag: clusterid.New(7).Binding()}}
	for _, tt := range []struct {
		name               string
		from, leader       serverRef
		tag                clusterid.Tag
		raisesTerm, refuse bool
	}{
		{"an outsider", outsider, member, clusterid.None, true, true},
		{"a member", member, outsider, clusterid.None, true, false},
		{"no leader", outsider, serverRef{}, clusterid.None, true, false},
		{"no term", outsider, member, clusterid.None, false, false},
		{"a library without cluster IDs", outsider, member, clusterid.Absent, true, false},
	} {
		if got := c.screenUnknownSender(tt.from, tt.tag, tt.raisesTerm, standing{members: members, leader: tt.leader}); got != tt.refuse {
			t.Errorf("%s: refused is %t, want %t", tt.name, got, tt.refuse)
		}
	}
}

// A recovered candidate only offers the cluster's ID.
func TestMemberThatOffersTheIDIsRecognized(t *testing.T) {
	r, own := newLeaseStage(t, "3").node("n1").raft, clusterid.New(2)
	r.wireClusterID.Store(uint64(own.Binding()))
	for tag, isMember := range map[clusterid.Tag]bool{own.Offer(): true, clusterid.New(4).Offer(): false} {
		if err := r.recognize(&ForwardResponse{Cluster: uint64(tag)}, nil); (err == nil) != isMember {
			t.Errorf("with the tag %v and no entry to compare: %v", tag, err)
		}
	}
}
