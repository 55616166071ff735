package fuzzy

import (
	"flag"
	"testing"
)

var restoreHistories = flag.Int("restores", 100, "how many histories TestRestores plays")

// TestRestores plays short histories in which restores succeed, fail, are refused or lose their leader.
func TestRestores(t *testing.T) { playKind(t, "restores", *restoreHistories) }
