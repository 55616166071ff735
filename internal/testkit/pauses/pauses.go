// Package pauses lets tests notice a pause of their process, or leaves them out of the runs in which
// tools/stall makes such pauses.
package pauses

import (
	"os"
	"strconv"
	"testing"
	"time"
)

// Variable names the environment variable in which tools/stall passes its process ID. The
// processes that a test starts inherit it, but have another parent, and are not paused.
const Variable = "RAFT_TEST_PAUSED_BY"

func isPaused() bool { return os.Getenv(Variable) == strconv.Itoa(os.Getppid()) }

// Skip skips a test if its process is being paused. It is for a test whose subject is real time.
// Any other test that fails with pauses should run in virtual time, or wait for its condition.
func Skip(t testing.TB, reason string) {
	t.Helper()
	if isPaused() {
		t.Skip("this test does not run with pauses: " + reason)
	}
}

// During calls f, and reports whether the process has stood still for half a second meanwhile.
func During(f func()) (hasPaused bool) {
	done, result := make(chan struct{}), make(chan bool)
	last := time.Now()
	go func() {
		var longest time.Duration
		for isRunning := true; isRunning; {
			select {
			case <-done:
				isRunning = false
			case <-time.After(20 * time.Millisecond):
			}
			longest, last = max(longest, time.Since(last)), time.Now()
		}
		result <- longest > time.Second/2
	}()
	defer func() {
		close(done)
		hasPaused = <-result
	}()
	f()
	return false
}
