package raft

import (
	"fmt"
	"strings"
	"testing"
)

// Each fault is planted in a healthy cluster. The step in which it is first seen must name the
// invariant.
func TestInvariantsCatchPlantedFaults(t *testing.T) {
	for _, tt := range []struct {
		server, want string
		plant        func(*node)
	}{
		{"n2", "only entries of the log are durable", func(n *node) { n.log.durable = n.log.last.index + 1 }},
		{"n2", "nothing is committed after a tentative snapshot", func(n *node) { n.forks.isTentative = true }},
		{"n2", "exactly a candidate has a campaign", func(n *node) { n.campaign = n.newCampaign(true) }},
		{"n2", "no entry is of a later term than the node", func(n *node) { n.hard.term-- }},
		{"n1", "a leader has voted for itself in its term", func(n *node) { n.hard.term++ }},
		{"n1", "exactly a leader is its own leader", func(n *node) { n.leader = serverRef{} }},
	} {
		t.Run(tt.want, func(t *testing.T) {
			s := newStage(t)
			s.do([]string{"cluster", "3"})
			s.do([]string{"lead", "n1"})
			n := s.node(tt.server)
			tt.plant(n.raft)
			defer func() {
				if got := fmt.Sprint(recover()); !strings.Contains(got, tt.want) {
					t.Errorf("the step ends with %s", got)
				}
			}()
			n.step(callsEvent{})
		})
	}
}
