package race

import (
	"runtime"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft/internal/testkit/pauses"
)

// Synctest is [synctest.Test], made safe for the race detector.
//
// In Go 1.25 and 1.26 all timers of a synctest bubble share one race detector context. Two threads
// that fire timers at the same moment corrupt that context, and the process dies with SIGSEGV. So
// under the race detector Synctest sets GOMAXPROCS to 1 while a bubble exists. The detector still
// finds races, since it judges by synchronization and not by timing.
//
// Under testing/stall, Synctest skips the test.
func Synctest(t *testing.T, f func(*testing.T)) {
	t.Helper()
	pauses.SkipVirtual(t)
	if Enabled {
		bubbles.enter()
		defer bubbles.leave()
	}
	synctest.Test(t, f)
}

var bubbles singleThread

// singleThread keeps GOMAXPROCS at 1 while at least one call of Synctest is running.
type singleThread struct {
	mu     sync.Mutex
	users  int
	before int // the value of GOMAXPROCS to restore afterwards
}

func (s *singleThread) enter() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.users++; s.users == 1 {
		s.before = runtime.GOMAXPROCS(1)
	}
}

func (s *singleThread) leave() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.users--; s.users == 0 {
		runtime.GOMAXPROCS(s.before)
	}
}
