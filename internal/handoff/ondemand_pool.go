package handoff

import "sync"

// Pool runs many short tasks on a few goroutines, so that their stacks stay in the CPU cache. A
// task may block indefinitely without delaying other tasks, because the pool keeps one spare
// goroutine runnable whenever tasks are queued. The Go scheduler runs that spare as soon as a
// processor is free, for example because a task has blocked. An idle Pool has no goroutine.
type Pool struct {
	mu       sync.Mutex
	tasks    []func()
	next     int  // the position in tasks of the oldest waiting task
	hasSpare bool // a goroutine has been started, and has not taken a task yet
}

// Go queues a task, which will soon run on another goroutine. Go never waits.
func (p *Pool) Go(task func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	// Reuse the slots of taken tasks; otherwise a busy queue would grow forever.
	if p.next > len(p.tasks)/2 && len(p.tasks) == cap(p.tasks) {
		n := copy(p.tasks, p.tasks[p.next:])
		clear(p.tasks[n:])
		p.tasks, p.next = p.tasks[:n], 0
	}
	p.tasks = append(p.tasks, task)
	p.keepSpare()
}

// GoNext is like Go, but puts the task at the front of the queue if there is room. It is for a task
// that continues the caller's work, and should run while that work's data is still in the
// processor's cache.
func (p *Pool) GoNext(task func()) {
	p.mu.Lock()
	if p.next == 0 {
		p.mu.Unlock()
		p.Go(task)
		return
	}
	defer p.mu.Unlock()
	p.next--
	p.tasks[p.next] = task
	p.keepSpare()
}

func (p *Pool) keepSpare() {
	if !p.hasSpare && p.next < len(p.tasks) {
		p.hasSpare = true
		go p.run()
	}
}

func (p *Pool) run() {
	GrowStack(0)
	for task := p.take(true); task != nil; task = p.take(false) {
		task()
	}
}

// take removes and returns the oldest task, or nil.
func (p *Pool) take(isSpare bool) (task func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.hasSpare = p.hasSpare && !isSpare
	if p.next < len(p.tasks) {
		task, p.tasks[p.next] = p.tasks[p.next], nil
		p.next++
	}
	p.keepSpare()
	return task
}
