//go:build unix

package raftstate

import (
	"syscall"
	"time"
)

// cpuTime returns the CPU time that this process has used.
func cpuTime() time.Duration {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage) // Valid arguments cannot fail.
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
