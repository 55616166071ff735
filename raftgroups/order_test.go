package raftgroups

import (
	"testing"

	"github.com/hashicorp/raft/internal/testkit/distant"
)

func TestCallsDoNotOvertakeQueuedCommands(t *testing.T) { distant.CheckOrder(t, startDistantGroup) }

func TestReadsEndAtRemoval(t *testing.T) { distant.CheckReadsAtRemoval(t, startDistantGroup) }

func TestComparisonLeavesASilentLeader(t *testing.T) { distant.CheckSilentLeader(t, startDistantGroup) }
