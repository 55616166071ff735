package raftgrpc

import (
	"testing"

	"github.com/hashicorp/raft/internal/given"
)

// The transport declares that the node may keep received requests without copying them. A transport that wraps this
// transport does not inherit the declaration.
func TestRequestsAreGivenAway(t *testing.T) {
	trans := new(Transport)
	if !given.PassesOwnership(trans) || given.PassesOwnership(struct{ *Transport }{trans}) {
		t.Errorf("given: %v, wrapped: %v", given.PassesOwnership(trans), given.PassesOwnership(struct{ *Transport }{trans}))
	}
}
