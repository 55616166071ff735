package raftgrpc

import (
	"testing"

	"github.com/hashicorp/raft/internal/given"
)

// The transport passes ownership of received requests to the node, which then need not copy them. A transport that
// wraps it makes no such promise.
func TestRequestsAreGivenAway(t *testing.T) {
	trans := new(Transport)
	if !given.PassesOwnership(trans) || given.PassesOwnership(struct{ *Transport }{trans}) {
		t.Errorf("given: %v, wrapped: %v", given.PassesOwnership(trans), given.PassesOwnership(struct{ *Transport }{trans}))
	}
}
