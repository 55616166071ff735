package raftgroups

import (
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/testkit/distant"
)

// Hosts pause for up to three times Silence. The limit leaves room for a split vote.
func TestFirewallForgetsConnectionsOfHosts(t *testing.T) {
	f := distant.Firewall{Place: distant.Zones, Clients: 2, Size: 100, IsForwarded: true, MaxPause: 12 * time.Second}
	f.Check(t, startDistantGroup)
}
