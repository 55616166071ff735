package need

import (
	"flag"
	"fmt"
	"os"
	"sync"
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
// run a test with fewer seeds or less data. Call it inside a test: Go's test cache does not notice a
// variable that is read before the tests begin, and would take a quick result for a slow one.
func Size[T any](quick, slow T) T {
	if isSlowOn() {
		return slow
	}
	return quick
}

// SizeFlag defines a flag whose default is Size(quick, slow), and returns a function for its value.
func SizeFlag(name string, quick, slow int, usage string) func() int {
	value := flag.Int(name, -1, fmt.Sprintf("%s; -1 for %d, or %d with the slow tests", usage, quick, slow))
	return sync.OnceValue(func() int {
		if *value < 0 {
			return Size(quick, slow)
		}
		return *value
	})
}

func isSlowOn() bool { return os.Getenv(SlowVariable) == "1" }
