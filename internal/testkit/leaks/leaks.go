// Package leaks detects goroutines that are still running after tests have finished. Such a
// goroutine is a bug in the library or in a test.
//
// To check all tests of a package:
//
//	func TestMain(m *testing.M) { leaks.Main(m) }
//
// A single test or helper can call [Check], which attributes a leak to that test. Tests in a
// testing/synctest bubble need neither, since the bubble waits for its goroutines.
package leaks

import (
	"fmt"
	"io"
	"os"
	"runtime"
	"strings"
	"testing"
	"time"
)

// gracePeriod is how long goroutines get to exit. On a busy machine they may need a moment to
// notice a Close.
const gracePeriod = 10 * time.Second

// Main runs a package's tests and exits the process. If the tests pass but leave new goroutines
// running, it prints their stacks and exits with a failure.
func Main(m *testing.M) { os.Exit(run(m, gracePeriod, os.Stderr)) }

func run(m interface{ Run() int }, gracePeriod time.Duration, out io.Writer) (code int) {
	before := goroutines()
	if code = m.Run(); code != 0 {
		return code // a failed test is expected to leak
	}
	left := await(before, gracePeriod)
	if len(left) == 0 {
		return 0
	}
	fmt.Fprintf(out, "FAIL: the tests have left %d goroutines:\n\n%s\n", len(left), strings.Join(left, "\n\n"))
	return 1
}

// Check fails the test if goroutines started after this call are still running when the test ends.
// Call Check before starting anything: cleanups run in reverse order, so the check then runs after
// all other cleanups. The test must not run in parallel with others.
func Check(t testing.TB) {
	t.Helper()
	check(t, gracePeriod)
}

func check(t testing.TB, gracePeriod time.Duration) {
	t.Helper()
	before := goroutines()
	t.Cleanup(func() {
		if t.Failed() {
			return
		}
		if left := await(before, gracePeriod); len(left) > 0 {
			t.Errorf("%d goroutines are still running after the test:\n\n%s", len(left), strings.Join(left, "\n\n"))
		}
	})
}

// await waits for all goroutines that are not in before to exit. It returns the stacks of those
// still running after gracePeriod.
func await(before map[string]string, gracePeriod time.Duration) (left []string) {
	for deadline := time.Now().Add(gracePeriod); ; time.Sleep(time.Millisecond) {
		left = nil
		for id, stack := range goroutines() {
			if _, old := before[id]; !old {
				left = append(left, stack)
			}
		}
		if len(left) == 0 || time.Now().After(deadline) {
			return left
		}
	}
}

// goroutines returns the stacks of all goroutines by ID, except for the caller's
// and those of Go itself.
func goroutines() map[string]string {
	all := map[string]string{}
	for i, stack := range strings.Split(allStacks(), "\n\n") {
		// Each stack begins like "goroutine 12 [chan receive]:".
		id, _, ok := strings.Cut(strings.TrimPrefix(stack, "goroutine "), " ")
		if ok && i > 0 && !belongsToGo(stack) { // the first stack is the caller's own
			all[id] = stack
		}
	}
	return all
}

func allStacks() string {
	for buf := make([]byte, 1<<16); ; buf = make([]byte, 2*len(buf)) {
		if n := runtime.Stack(buf, true); n < len(buf) {
			return string(buf[:n])
		}
	}
}

// belongsToGo reports whether a goroutine belongs to the Go runtime, to os/signal or to package
// testing.
func belongsToGo(stack string) bool {
	for _, mark := range []string{
		"\ncreated by runtime.",
		"\ncreated by os/signal.",
		"\ncreated by testing.(*F).",
		"\ncreated by testing.runTests",
		"\ncreated by internal/fuzz.",
		"\ntesting.(*M).Run(",
	} {
		if strings.Contains(stack, mark) {
			return true
		}
	}
	return false
}
