package main

import (
	"time"

	"github.com/hashicorp/raft/internal/health"
)

// The raftctl that the tests install judges disks by the same limit as their servers, which
// main_test.go raises.
func init() { health.SlowWrite = time.Minute }
