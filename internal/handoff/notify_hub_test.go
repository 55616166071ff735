package handoff

import (
	"testing"
	"testing/synctest"
	"time"
)

// The node is locked while it waits for the filters, which would stop a virtual clock for good.
func TestFiltersAreNotAwaitedBehindAnUnreadChannel(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, observations := NewHub[int](nil), make(chan int)
		defer h.Stop()
		h.Register(1, Listener[int]{Channel: observations, Blocking: true, Filter: func(v *int) bool {
			time.Sleep(time.Duration(*v))
			return true
		}})
		awaited := func() time.Duration {
			began := time.Now()
			h.AwaitFilters()
			return time.Since(began)
		}
		h.Observe(1)
		h.Observe(2)
		if first, second := awaited(), awaited(); first != 1 || second != 0 {
			t.Errorf("waited for %v and %v, want only the first filter's 1ns", first, second)
		}
		<-observations
		if synctest.Wait(); awaited() != 2 {
			t.Error("the filter is not awaited again once the listener has read")
		}
	})
}

// Only the panic of a send is the library's to swallow.
func TestPanicOfAFilterIsNotSwallowed(t *testing.T) {
	box := &outbox[int]{queue: []int{1}, filter: func(*int) bool { panic("a bug") }}
	defer func() {
		if failure := recover(); failure != "a bug" {
			t.Errorf("the delivery ends with %v", failure)
		}
	}()
	box.run()
}
