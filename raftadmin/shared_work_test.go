package raftadmin

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// The requests that arrive during a run share the next one, even if they are cancelled.
func TestRequestsShareWork(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var shared sharedWork[int]
		runs := 0
		work := func(ctx context.Context) int {
			time.Sleep(time.Second)
			if ctx.Err() == nil {
				runs++
			}
			return runs
		}
		cancelled, cancel := context.WithCancel(t.Context())
		cancel()
		var requests sync.WaitGroup
		for i := range 100 {
			requests.Go(func() {
				if got, want := shared.do(cancelled, work), min(i+1, 2); got != want {
					t.Errorf("request %d has the result of run %d, want %d", i, got, want)
				}
			})
			synctest.Wait()
		}
		requests.Wait()
		if shared.latest != nil {
			t.Error("the last result is kept")
		}
	})
}
