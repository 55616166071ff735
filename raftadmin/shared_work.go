package raftadmin

import (
	"context"
	"sync"
)

// sharedWork lets concurrent requests share the result of costly work, so that it takes no more
// memory for many than for one. One run is under way at a time. The requests that arrive meanwhile
// share the next, so none gets a result from before it was made.
type sharedWork[T any] struct {
	mu     sync.Mutex
	latest *sharedRun[T] // the run that waits or is under way, if any
}

type sharedRun[T any] struct {
	hasBegun bool
	over     chan struct{} // closed when result is set
	result   T
}

// do returns the result of a call of work that begins after this call has begun. The result must
// not be changed. work gets a context that outlasts ctx, because others may wait for it.
func (s *sharedWork[T]) do(ctx context.Context, work func(context.Context) T) T {
	s.mu.Lock()
	before := s.latest
	if before != nil && !before.hasBegun {
		s.mu.Unlock()
		<-before.over
		return before.result
	}
	run := &sharedRun[T]{over: make(chan struct{})}
	s.latest = run
	s.mu.Unlock()

	if before != nil {
		<-before.over
	}
	s.mu.Lock()
	run.hasBegun = true
	s.mu.Unlock()
	defer s.end(run)
	run.result = work(context.WithoutCancel(ctx))
	return run.result
}

func (s *sharedWork[T]) end(run *sharedRun[T]) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.latest == run {
		s.latest = nil
	}
	close(run.over)
}
