package race

import (
	"runtime"
	"sync"
	"testing"
	"time"
)

// This test checks the workaround in Synctest. If the test called synctest.Test directly, it would
// crash under the race detector on a machine with two cores.
func TestTimersFireOnManyGoroutines(t *testing.T) {
	before := runtime.GOMAXPROCS(0)
	Synctest(t, func(*testing.T) {
		var wg sync.WaitGroup
		for range 8 {
			wg.Go(func() {
				timer := time.NewTimer(time.Hour)
				for range 20_000 {
					timer.Reset(0)
					<-timer.C
				}
			})
		}
		wg.Wait()
	})
	if got := runtime.GOMAXPROCS(0); got != before {
		t.Errorf("GOMAXPROCS is %d after the bubble, want %d", got, before)
	}
}
