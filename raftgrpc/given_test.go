package raftgrpc

import (
	"testing"

	"github.com/hashicorp/raft/internal/given"
)

// The transport declares that a node may keep received requests without copying them. A type that
// wraps the transport must not inherit that declaration.
func TestRequestsAreGivenAway(t *testing.T) {
	trans := new(Transport)
	if !given.PassesOwnership(trans) || given.PassesOwnership(struct{ *Transport }{trans}) {
		t.Errorf("given: %v, wrapped: %v", given.PassesOwnership(trans), given.PassesOwnership(struct{ *Transport }{trans}))
	}
}
