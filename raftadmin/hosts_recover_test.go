package raftadmin

import (
	"testing"

	"github.com/hashicorp/raft/internal/testkit/need"
)

func TestDryRunOnOneHostWarnsOfASplit(t *testing.T) {
	need.Slow(t)
	t.Parallel()
	s := newHostSite(t, map[string][]string{"one": firstThree})
	s.propose("n1", "last", "one")
	s.expectState("n1", "[last]", "one")
	s.stop("n1")
	s.expect("recover DIR/n1", 2, "and no directory of n2 or n3", "Among the directories seen", "on a second host too splits every group", "nothing was changed yet")
	s.expect("recover -group one DIR/n1", 2, "on a second host too splits the group", "nothing was changed yet")
}
