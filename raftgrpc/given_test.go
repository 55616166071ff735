package raftgrpc

import (
	"testing"

	"github.com/hashicorp/raft/internal/given"
)

// A node need not copy what this transport gives it. Of a transport that wraps this one nobody knows that.
func TestRequestsAreGivenAway(t *testing.T) {
	trans := new(Transport)
	if !given.PassesOwnership(trans) || given.PassesOwnership(struct{ *Transport }{trans}) {
		t.Errorf("given: %v, wrapped: %v", given.PassesOwnership(trans), given.PassesOwnership(struct{ *Transport }{trans}))
	}
}
