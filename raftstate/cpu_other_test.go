//go:build !unix

package raftstate

import "time"

// cpuTime returns 0, because the tests measure CPU time only on Unix.
func cpuTime() time.Duration { return 0 }
