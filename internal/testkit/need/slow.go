package need

import (
	"os"
	"testing"
)

// SlowVariable names the environment variable that adds the slow tests to a run if it is 1.
const SlowVariable = "RAFT_TEST_SLOW"

// Slow skips a test unless the slow tests are switched on.
func Slow(t testing.TB) {
	t.Helper()
	if !isSlowOn() {
		t.Skip("this test is slow; set " + SlowVariable + "=1 to run it")
	}
}

// Size returns slow if the slow tests are switched on, and quick otherwise. It lets the quick suite
// run a test with fewer seeds or less data.
func Size[T any](quick, slow T) T {
	if isSlowOn() {
		return slow
	}
	return quick
}

func isSlowOn() bool { return os.Getenv(SlowVariable) == "1" }
