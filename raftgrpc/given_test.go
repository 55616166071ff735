package raftgrpc

import (
	"testing"

	"github.com/hashicorp/raft/internal/given"
)

// The transport declares that the node may keep received requests without copying them. A wrapper around the transport
// must not make that declaration automatically.
func TestRequestsAreGivenAway(t *testing.T) {
	trans := new(Transport)
	if !given.PassesOwnership(trans) || given.PassesOwnership(struct{ *Transport }{trans}) {
		t.Errorf("given: %v, wrapped: %v", given.PassesOwnership(trans), given.PassesOwnership(struct{ *Transport }{trans}))
	}
}
