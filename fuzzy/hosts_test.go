package fuzzy

import (
	"flag"
	"testing"
)

var hostHistories = flag.Int("hosts", 10, "how many histories TestHosts plays")

// TestHosts runs random scenarios on hosts that each run several Raft groups.
func TestHosts(t *testing.T) { playKind(t, "hosts", *hostHistories) }
