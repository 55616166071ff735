package raftgroups

import (
	"testing"

	"github.com/hashicorp/raft/internal/testkit/distant"
)

func TestCallsDoNotOvertakeQueuedCommands(t *testing.T) { distant.CheckOrder(t, startDistantGroup) }

func TestReadsEndAtRemoval(t *testing.T) { distant.CheckReadsAtRemoval(t, startDistantGroup) }
