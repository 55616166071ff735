package fuzzy

import (
	"flag"
	"testing"
)

var healthHistories = flag.Int("health", 10, "how many histories TestHealth plays")

// TestHealth checks the verdicts of raftctl status at quiet moments of random histories.
func TestHealth(t *testing.T) { playKind(t, "health", *healthHistories) }
