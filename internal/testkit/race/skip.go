package race

import "testing"

// Skip skips a test under the race detector. It is for tests that compute for seconds on one
// goroutine, which the detector would slow down tenfold and in which it can find nothing.
func Skip(t testing.TB) {
	t.Helper()
	if Enabled {
		t.Skip("this test runs only without the race detector")
	}
}
