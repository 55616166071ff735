package handoff

import (
	"context"
	"math/rand/v2"
	"os"
	"sync/atomic"
	"testing"
	"time"
)

// A cancelled call is removed from the list of waiters, because the entry that it waits
// for may never be applied.
func TestCancelledWaitIsForgotten(t *testing.T) {
	var w IndexWaiters
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := w.Wait(ctx, 1<<60, &w.Visible); err != context.Canceled {
		t.Error(err)
	}
	if n := len(w.waiting); n > 0 {
		t.Errorf("%d waiters remain, want none", n)
	}
}

// Each waiter is notified exactly when its entry is applied, whatever other waiters are added or
// removed.
func TestAppliedWaiters(t *testing.T) {
	var w IndexWaiters
	var applied atomic.Uint64
	rng := rand.New(rand.NewPCG(1, 0))
	waiting := map[*waiter]bool{}
	for index := range uint64(2000) {
		for range rng.IntN(4) {
			waiting[w.add(&waiter{index: index + rng.Uint64N(50)}, &applied)] = true
		}
		for c := range waiting {
			if rng.IntN(20) == 0 {
				w.remove(c)
				delete(waiting, c)
			}
		}
		applied.Store(index)
		w.Advance(index)
		for c := range waiting {
			if told := len(c.done) > 0; told != (c.index <= index) {
				t.Fatalf("index %d is applied, and the waiter for %d was notified: %t", index, c.index, told)
			} else if told {
				w.remove(c) // The waiter's context ends at the same moment.
				delete(waiting, c)
			}
		}
		if len(w.waiting) != len(waiting) {
			t.Fatalf("%d waiters remain, want %d", len(w.waiting), len(waiting))
		}
	}
	for c := range waiting {
		defer func() {
			if err := <-c.done; err != os.ErrClosed {
				t.Errorf("after close a waiter got %v, want os.ErrClosed", err)
			}
			w.remove(c)
		}()
	}
	w.Close(os.ErrClosed)
}

// The cost of applying an entry does not grow with the number of waiters for later entries.
func TestManyWaitersCostNothing(t *testing.T) {
	took := func(waiters uint64) time.Duration {
		best := time.Hour
		for range 5 {
			var w IndexWaiters
			for i := range waiters {
				w.add(&waiter{index: 10_000 + i}, new(atomic.Uint64))
			}
			start := time.Now()
			for i := range uint64(1000) {
				w.Advance(i)
			}
			best = min(best, time.Since(start))
		}
		return best
	}
	if one, many := took(1), took(10_000); many > 100*one {
		t.Errorf("1000 entries take %v with one waiter, %v with 10,000", one, many)
	}
}
