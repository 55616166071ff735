package raftgrpc

import (
	"testing"

	"github.com/hashicorp/raft/internal/transport"
)

// The transport declares that a node may keep received requests without copying them. A type that
// wraps the transport must not inherit that declaration.
func TestRequestsAreGivenAway(t *testing.T) {
	trans := new(Transport)
	if !transport.PassesOwnership(trans) || transport.PassesOwnership(struct{ *Transport }{trans}) {
		t.Errorf("given: %v, wrapped: %v", transport.PassesOwnership(trans), transport.PassesOwnership(struct{ *Transport }{trans}))
	}
}
