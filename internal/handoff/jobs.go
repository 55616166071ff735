package handoff

import (
	"context"
	"sync"
)

// This file ties a service's jobs to the periods in which its server leads.

// JobPeriods tracks the period in which jobs may run, if there is one. Each period has a token,
// which is not zero. The zero value has no period. No method blocks while it holds mu.
type JobPeriods[T comparable] struct {
	mu    sync.Mutex
	token T                    // of the present period; zero if there is none
	runs  map[*run[T]]struct{} // the calls of Run for the present period, or else for the next
}

type run[T any] struct {
	token  chan T // capacity 1; receives when the period begins
	cancel context.CancelFunc
}

// Begin begins a period with the given token, unless there is one already.
func (p *JobPeriods[T]) Begin(token T) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.token != *new(T) {
		return
	}
	p.token = token
	for r := range p.runs {
		r.token <- token
	}
}

// End ends the present period, if any. The contexts of its jobs are done when End returns, but the
// jobs may still run.
func (p *JobPeriods[T]) End() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.token == *new(T) {
		return
	}
	for r := range p.runs {
		r.cancel()
	}
	p.token, p.runs = *new(T), nil
}

// Run calls job once, in the present period or else in the next, with a context that ends with that
// period or with ctx. It returns when the job has returned and its context is done. If ctx ends or
// stop is closed before a period begins, it returns without calling job.
func (p *JobPeriods[T]) Run(ctx context.Context, stop <-chan struct{}, job func(ctx context.Context, token T)) {
	ctx, cancel := context.WithCancel(ctx)
	r := &run[T]{make(chan T, 1), cancel}
	p.add(r)
	defer p.remove(r)
	select {
	case token := <-r.token:
		job(ctx, token)
		<-ctx.Done()
	case <-ctx.Done():
	case <-stop:
	}
}

func (p *JobPeriods[T]) add(r *run[T]) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.runs == nil {
		p.runs = map[*run[T]]struct{}{}
	}
	p.runs[r] = struct{}{}
	if p.token != *new(T) {
		r.token <- p.token
	}
}

func (p *JobPeriods[T]) remove(r *run[T]) {
	r.cancel()
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.runs, r)
}
