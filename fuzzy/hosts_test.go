package fuzzy

import (
	"flag"
	"testing"
)

var hostHistories = flag.Int("hosts", 40, "how many histories TestHosts plays")

// TestHosts plays histories of whole hosts with several groups.
func TestHosts(t *testing.T) { playKind(t, "hosts", *hostHistories) }
