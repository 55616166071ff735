package raftgrpc

import (
	"sync"
	"sync/atomic"
	"time"
)

// workers tracks a transport's goroutines so that Close can wait for them.
type workers struct {
	mu      sync.Mutex // keeps running.Go from racing with running.Wait
	ended   bool
	running sync.WaitGroup
}

// run runs f on a new goroutine. The goroutine is tracked unless wait has already been called.
func (w *workers) run(f func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.ended {
		go f()
		return
	}
	w.running.Go(f)
}

// wait waits at most timeout for the goroutines, and reports whether all have ended.
func (w *workers) wait(timeout time.Duration) bool {
	w.mu.Lock()
	w.ended = true
	w.mu.Unlock()
	done := make(chan struct{})
	go func() {
		w.running.Wait()
		close(done)
	}()
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	select {
	case <-done:
		return true
	case <-timer.C:
		return false
	}
}

// throttledLog limits a recurring log message to once a minute.
type throttledLog struct{ last atomic.Int64 }

func (r *throttledLog) log(log func(string, ...any), text string, args ...any) {
	last, now := r.last.Load(), time.Now().UnixNano()
	if now-last >= int64(time.Minute) && r.last.CompareAndSwap(last, now) {
		log(text, args...)
	}
}
