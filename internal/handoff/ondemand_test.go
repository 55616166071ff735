package handoff

import (
	"sync"
	"testing"
)

// queue is a Worker that counts the items sent to a channel. The counter has no lock, so the race
// detector reports any two calls of Step that run at the same time.
type queue struct {
	Worker
	goroutines sync.WaitGroup
	work       chan bool // false ends the worker
	done       int
}

func newQueue() *queue {
	q := &queue{work: make(chan bool, 4)}
	q.HasWork = func() bool { return len(q.work) > 0 }
	q.Step = func() bool { q.done++; return <-q.work }
	q.Go = q.goroutines.Go
	return q
}

func (q *queue) put(goOn bool) {
	q.work <- goOn
	q.Wake()
}

func TestAllWorkIsDoneAndNoGoroutineStays(t *testing.T) {
	q := newQueue()
	for range 10_000 {
		q.put(true)
	}
	if q.goroutines.Wait(); q.done != 10_000 {
		t.Errorf("%d of 10000 steps were done", q.done)
	}
}

func TestWorkThatArrivesAsTheGoroutineLeaves(t *testing.T) {
	q := newQueue()
	hasWork, isLate := q.HasWork, true
	q.HasWork = func() bool {
		has := hasWork()
		if !has && isLate {
			isLate = false
			q.put(true)
		}
		return has
	}
	q.put(true)
	if q.goroutines.Wait(); q.done != 2 {
		t.Errorf("%d of 2 steps were done", q.done)
	}
}

func TestEndedWorkerDoesNotStartAgain(t *testing.T) {
	q := newQueue()
	q.put(false)
	q.goroutines.Wait()
	q.put(true)
	if q.goroutines.Wait(); q.done != 1 {
		t.Errorf("%d steps were done, want only the one that ended the worker", q.done)
	}
}
