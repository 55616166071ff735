package raft

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/hashicorp/raft/internal/node/notify"
	"github.com/hashicorp/raft/internal/testkit/race"
)

// number returns an observation whose data is the number i.
func number(i int) Observation { return Observation{Data: i} }

// drain returns the values that are buffered in a channel.
func drain[T any](ch <-chan T) (got []T) {
	for {
		select {
		case v := <-ch:
			got = append(got, v)
		default:
			return got
		}
	}
}

func numbers(observations []Observation) (got []int) {
	for _, o := range observations {
		got = append(got, o.Data.(int))
	}
	return got
}

func count1to(n int) (got []int) {
	for i := 1; i <= n; i++ {
		got = append(got, i)
	}
	return got
}

// LeaderCh delivers only the newest change, and NotifyCh delivers every change in order, however
// late they are read.
func TestNotifierLeadership(t *testing.T) {
	for _, room := range []int{0, 1, 10} {
		race.Synctest(t, func(t *testing.T) {
			notify := make(chan bool, room)
			n := newNotifier(notify)
			defer n.Stop()
			for _, leads := range []bool{true, false, true} {
				n.Leadership(leads)
			}
			if got := drain(n.LeaderCh()); !slices.Equal(got, []bool{true}) {
				t.Errorf("room %d: LeaderCh has %v", room, got)
			}
			var got []bool
			for range 3 {
				time.Sleep(time.Hour)
				got = append(got, <-notify)
			}
			if !slices.Equal(got, []bool{true, false, true}) {
				t.Errorf("room %d: NotifyCh has %v", room, got)
			}
			synctest.Wait()
			n.Leadership(false)
			if got := drain(n.LeaderCh()); !slices.Equal(got, []bool{false}) {
				t.Errorf("room %d: LeaderCh has %v", room, got)
			}
			if v := <-notify; v {
				t.Errorf("room %d: NotifyCh has true", room)
			}
		})
	}
}

// If NotifyCh has room, a change is in the channel by the time that notifier.Leadership returns.
func TestNotifierDeliversAtOnce(t *testing.T) {
	notify := make(chan bool, 2)
	n := newNotifier(notify)
	n.Leadership(true)
	n.Leadership(false)
	if got := drain(notify); !slices.Equal(got, []bool{true, false}) {
		t.Errorf("NotifyCh has %v", got)
	}
}

func TestNotifierWithoutListeners(t *testing.T) {
	n := newNotifier(nil)
	n.Leadership(true)
	n.Observe(number(1))
	n.Deregister(NewObserver(nil, false, nil))
	n.Stop()
	n.Leadership(false)
}

func TestNotifierObservers(t *testing.T) {
	even := func(o *Observation) bool { return o.Data.(int)%2 == 0 }
	for _, tt := range []struct {
		name              string
		room              int
		blocking          bool
		filter            FilterFn
		late              bool // If set, the channel is read only after the last observation.
		want              []int
		observed, dropped uint64
	}{
		{"non-blocking", 4, false, nil, true, []int{1, 2, 3, 4}, 4, 2},
		{"non-blocking filter", 2, false, even, true, []int{2, 4}, 2, 1},
		{"blocking", 1, true, nil, true, count1to(6), 6, 0},
		{"blocking filter", 0, true, even, true, []int{2, 4, 6}, 3, 0},
		{"blocking, read at once", 0, true, nil, false, count1to(6), 6, 0},
	} {
		race.Synctest(t, func(t *testing.T) {
			ch := make(chan Observation, tt.room)
			or := NewObserver(ch, tt.blocking, tt.filter)
			n := newNotifier(nil)
			n.register(or)
			n.register(or) // Registering an observer twice has no further effect.
			var got []Observation
			read := func() {
				for {
					synctest.Wait()
					more := drain(ch)
					if got = append(got, more...); len(more) == 0 {
						return
					}
				}
			}
			for i := 1; i <= 6; i++ {
				n.Observe(number(i))
				if !tt.late {
					read()
				}
			}
			read()
			if !slices.Equal(numbers(got), tt.want) {
				t.Errorf("%s: got %v, want %v", tt.name, numbers(got), tt.want)
			}
			if or.GetNumObserved() != tt.observed || or.GetNumDropped() != tt.dropped {
				t.Errorf("%s: observed %d, dropped %d, want %d, %d", tt.name,
					or.GetNumObserved(), or.GetNumDropped(), tt.observed, tt.dropped)
			}
			n.Stop()
		})
	}
}

// An observer that has a filter function but no channel still has its filter called for every
// observation.
func TestNotifierFilterOnly(t *testing.T) {
	race.Synctest(t, func(t *testing.T) {
		var seen []int
		or := NewObserver(nil, true, func(o *Observation) bool {
			seen = append(seen, o.Data.(int))
			return true
		})
		n := newNotifier(nil)
		n.register(or)
		for i := 1; i <= 3; i++ {
			n.Observe(number(i))
		}
		n.Stop()
		if !slices.Equal(seen, count1to(3)) {
			t.Errorf("filter saw %v", seen)
		}
		if or.GetNumObserved() != 0 || or.GetNumDropped() != 0 {
			t.Errorf("observed %d, dropped %d", or.GetNumObserved(), or.GetNumDropped())
		}
	})
}

// An observer whose channel is never read has a bounded queue, and its dropped observations are
// counted. It delays neither the node nor other observers.
func TestNotifierStuckObserver(t *testing.T) {
	race.Synctest(t, func(t *testing.T) {
		stuck := NewObserver(make(chan Observation), true, nil)
		never := make(chan struct{})
		inFilter := NewObserver(nil, false, func(*Observation) bool { <-never; return false })
		ch := make(chan Observation, 2*notify.MaxQueued)
		healthy := NewObserver(ch, false, nil)
		n := newNotifier(nil)
		for _, or := range []*Observer{stuck, inFilter, healthy} {
			n.register(or)
		}
		const extra = 10
		for i := 1; i <= notify.MaxQueued+extra; i++ {
			n.Observe(number(i))
			synctest.Wait()
		}
		if got := numbers(drain(ch)); !slices.Equal(got, count1to(notify.MaxQueued+extra)) {
			t.Errorf("the healthy observer got %d", len(got))
		}
		// One observation is neither queued nor dropped, because the stuck observer's goroutine is
		// blocked sending it.
		if got := stuck.GetNumDropped(); got != extra-1 {
			t.Errorf("dropped %d, want %d", got, extra-1)
		}
		close(never)
		n.Stop()
	})
}

// deregister returns immediately, and nothing is sent to the observer afterwards, because the
// caller may then close the observer's channel and a send would panic.
func TestNotifierDeregister(t *testing.T) {
	for _, tt := range []struct {
		name     string
		blocking bool
		inFilter bool
	}{
		{"waits for room", true, false},
		{"in its filter", false, true},
		{"in its filter, would wait for room", true, true},
	} {
		race.Synctest(t, func(t *testing.T) {
			var filter FilterFn
			leave, filtered := make(chan struct{}), 0
			if tt.inFilter {
				filter = func(*Observation) bool { filtered++; <-leave; return true }
			}
			ch := make(chan Observation)
			or := NewObserver(ch, tt.blocking, filter)
			n := newNotifier(nil)
			n.register(or)
			n.Observe(number(1))
			n.Observe(number(2))
			synctest.Wait()
			n.register(or) // Registering an observer twice has no further effect.
			start := time.Now()
			n.Deregister(or)
			n.Deregister(or)
			close(ch)
			if d := time.Since(start); d != 0 {
				t.Errorf("%s: deregister took %v", tt.name, d)
			}
			close(leave)
			n.Observe(number(3))
			synctest.Wait()
			if got := or.GetNumObserved(); got != 0 || filtered > 1 {
				t.Errorf("%s: observed %d, filtered %d", tt.name, got, filtered)
			}
		})
	}
}

// An observer may deregister itself from within its own filter.
func TestNotifierDeregisterFromFilter(t *testing.T) {
	race.Synctest(t, func(t *testing.T) {
		n := newNotifier(nil)
		ch := make(chan Observation, 1)
		var or *Observer
		or = NewObserver(ch, false, func(*Observation) bool {
			n.Deregister(or)
			return true
		})
		n.register(or)
		n.Observe(number(1))
		synctest.Wait()
		if got := drain(ch); len(got) != 0 {
			t.Errorf("a deregistered observer got %v", got)
		}
	})
}

// When the notifier stops, it still delivers pending observations if the observer's channel has
// room. It sends nothing afterwards. The synctest bubble checks that all goroutines end.
func TestNotifierStop(t *testing.T) {
	race.Synctest(t, func(t *testing.T) {
		notify := make(chan bool)
		n := newNotifier(notify)
		roomy := make(chan Observation, 10)
		withRoom := NewObserver(roomy, true, func(*Observation) bool { return true })
		stuck := NewObserver(make(chan Observation), true, nil)
		n.register(withRoom)
		n.register(stuck)
		for i := 1; i <= 5; i++ {
			n.Leadership(i%2 == 1)
			n.Observe(number(i))
		}
		synctest.Wait()
		start := time.Now()
		n.Stop()
		close(notify)
		if got := numbers(drain(roomy)); !slices.Equal(got, count1to(5)) {
			t.Errorf("the observer with room got %v, want 1 to 5", got)
		}
		if d := time.Since(start); d != 0 {
			t.Errorf("stop took %v", d)
		}
		if got := stuck.GetNumDropped(); got != 5 {
			t.Errorf("the stuck observer dropped %d observations, want 5", got)
		}
		close(roomy)
		n.register(withRoom)
		n.Observe(number(6))
		n.Leadership(true)
		n.Deregister(withRoom)
		n.Stop()
	})
}

// A filter that never returns delays stop by at most notify.StopTimeout.
func TestNotifierStopWithStuckFilter(t *testing.T) {
	race.Synctest(t, func(t *testing.T) {
		leave := make(chan struct{})
		ch := make(chan Observation, 10)
		n := newNotifier(nil)
		for range 2 {
			n.register(NewObserver(ch, true, func(*Observation) bool { <-leave; return true }))
		}
		n.Observe(number(1))
		start := time.Now()
		n.Stop()
		if d := time.Since(start); d != notify.StopTimeout {
			t.Errorf("stop took %v", d)
		}
		close(ch)
		close(leave)
	})
}

// The notifier is safe when several goroutines send observations while observers register and
// deregister.
func TestNotifierConcurrency(t *testing.T) {
	n := newNotifier(nil)
	var wg sync.WaitGroup
	for range 2 {
		wg.Go(func() {
			for i := range 2000 {
				n.Observe(number(i))
			}
		})
		wg.Go(func() {
			for i := range 200 {
				ch := make(chan Observation, 1)
				or := NewObserver(ch, i%2 == 0, func(o *Observation) bool { return o.Data.(int)%2 == i%3%2 })
				n.register(or)
				<-time.After(10 * time.Microsecond)
				n.Deregister(or)
				close(ch)
			}
		})
	}
	wg.Wait()
	n.Stop()
}

// Observations reach an observer in order, even if its channel is full at times.
func TestNotifierKeepsOrder(t *testing.T) {
	const total = notify.MaxQueued // With more observations than this, some could be dropped.
	ch := make(chan Observation, 3)
	n := newNotifier(nil)
	n.register(NewObserver(ch, true, nil))
	defer n.Stop()
	read := make(chan error)
	go func() {
		for i := range total {
			if o := <-ch; o.Data.(int) != i {
				read <- fmt.Errorf("got %v at %d", o.Data, i)
				return
			}
		}
		read <- nil
	}()
	for i := range total {
		n.Observe(number(i))
	}
	if err := <-read; err != nil {
		t.Error(err)
	}
}

// The context passed to WatchLeader may live as long as the process. That context must not keep a
// stopped node in memory.
func TestWatchedNodeIsForgotten(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	w := new(leaderWatch)
	c := w.Subscribe(ctx)
	w.End()
	if late := w.Subscribe(ctx); len(drainClosed(c)) != 1 || len(drainClosed(late)) != 1 {
		t.Error("a receiver has not got the newest value before its channel was closed")
	}
	p := weak.Make(w)
	w = nil
	runtime.GC()
	if p.Value() != nil {
		t.Error("the context keeps the leaderWatch in memory")
	}
}

// drainClosed returns all values from a channel until it is closed.
func drainClosed[T any](ch <-chan T) (got []T) {
	for v := range ch {
		got = append(got, v)
	}
	return got
}
