package fuzzy

import (
	"flag"
	"testing"
)

var restoreHistories = flag.Int("restores", 30, "how many histories TestRestores plays")

// TestRestores runs short random scenarios in which a restore succeeds, fails, is refused by the
// FSM, or is interrupted by the loss of the leader.
func TestRestores(t *testing.T) { playKind(t, "restores", *restoreHistories) }
