package handoff

import (
	"context"
	"sync"
)

// This file ties a service's jobs to the periods in which its server leads.

// JobPeriods tracks the period in which jobs may run, if there is one. Each period has a token, which
// is not 0. The zero value has no period. No method blocks while it holds mu.
type JobPeriods struct {
	mu    sync.Mutex
	token uint64            // of the present period; 0 if there is none
	runs  map[*run]struct{} // the calls of Run for the present period, or else for the next
}

type run struct {
	token  chan uint64 // capacity 1; receives when the period begins
	cancel context.CancelFunc
}

// Begin begins a period with the given token, unless there is one already.
func (p *JobPeriods) Begin(token uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.token != 0 {
		return
	}
	p.token = token
	for r := range p.runs {
		r.token <- token
	}
}

// End ends the present period, if any. The contexts of its jobs are done when End returns, but the
// jobs may still run.
func (p *JobPeriods) End() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.token == 0 {
		return
	}
	for r := range p.runs {
		r.cancel()
	}
	p.token, p.runs = 0, nil
}

// Run calls job once, in the present period or else in the next, with a context that ends with that
// period or with ctx. It returns when the job has returned and its context is done. If ctx ends or
// stop is closed before a period begins, it returns without calling job.
func (p *JobPeriods) Run(ctx context.Context, stop <-chan struct{}, job func(ctx context.Context, token uint64)) {
	ctx, cancel := context.WithCancel(ctx)
	r := &run{make(chan uint64, 1), cancel}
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

func (p *JobPeriods) add(r *run) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.runs == nil {
		p.runs = map[*run]struct{}{}
	}
	p.runs[r] = struct{}{}
	if p.token != 0 {
		r.token <- p.token
	}
}

func (p *JobPeriods) remove(r *run) {
	r.cancel()
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.runs, r)
}
