package main

import (
	"context"
	"log"
	"sync"
	"sync/atomic"
	"time"
)

// An audience is a set of running watchers. A negative stamp tells a watcher that it has caught up.
type audience struct {
	watchers []watcher
	caughtUp chan struct{} // It is closed when all watchers have.

	// stop ends the watchers, and returns how many had ended by themselves.
	stop func() figure
}

type watcher struct {
	got       atomic.Int64
	latencies []float64 // in ms
	caughtUp  bool
}

// startAudience returns once n watchers are ready. Watcher i follows the keys from first(i) to
// last(i). It times one in every stride changes, because the clock can cost more than a delivery.
func startAudience(c cluster, n, stride int, first, last func(int) string) *audience {
	a := &audience{watchers: make([]watcher, n), caughtUp: make(chan struct{})}
	ctx, cancel := context.WithCancel(ctx)
	watch := c.watches(ctx, onLeader)
	var starting, running sync.WaitGroup
	var caughtUp, ended atomic.Int64
	starting.Add(n)
	for i := range n {
		running.Go(func() {
			w, ready := &a.watchers[i], sync.OnceFunc(starting.Done)
			defer ready()
			err := watch(first(i), last(i), ready, func(stamp time.Duration) {
				if stamp < 0 {
					if w.caughtUp = true; caughtUp.Add(1) == int64(n) {
						close(a.caughtUp)
					}
				} else if (int(w.got.Add(1))+i)%stride == 0 {
					w.latencies = append(w.latencies, 1000*(time.Since(epoch)-stamp).Seconds())
				}
			})
			if ctx.Err() == nil && ended.Add(1) == 1 {
				log.Printf("a watcher has ended: %v", err)
			}
		})
	}
	starting.Wait()
	a.stop = func() figure {
		cancel()
		running.Wait()
		return figure{name: "**watchers that ended**", value: float64(ended.Load()), fault: true}
	}
	return a
}
