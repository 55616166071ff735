package handoff

import (
	"sync"
	"sync/atomic"
)

// This file runs a worker's goroutine only while the worker has work. This saves memory: the
// stacks of parked goroutines would be most of the cost of an idle Raft group.

// Worker calls Step on a goroutine of its own for as long as HasWork returns true. Steps never
// overlap, and each step sees the writes of the previous one, even on another goroutine.
type Worker struct {
	// HasWork reports whether Step would return without waiting for work. Any goroutine may call
	// it.
	HasWork func() bool

	// Step does one piece of work. If it returns false the worker ends for good.
	Step func() bool

	// Go runs a function on another goroutine.
	Go func(func())

	// Running is an optional WaitGroup. It counts the worker's goroutine for as long as that
	// goroutine runs.
	Running *sync.WaitGroup

	task      func() // caches w.run, because evaluating a method value allocates
	isRunning atomic.Bool
}

// Wake starts the worker's goroutine unless that goroutine is already running. Call it after each
// addition of work, from any goroutine. On a nil Worker it does nothing.
func (w *Worker) Wake() {
	if w == nil || w.isRunning.Swap(true) {
		return
	}
	if w.task == nil {
		w.task = w.run
	}
	if w.Running != nil {
		w.Running.Add(1)
	}
	w.Go(w.task)
}

func (w *Worker) run() {
	if w.Running != nil {
		defer w.Running.Done()
	}
	for {
		for w.HasWork() {
			if !w.Step() {
				return
			}
		}
		w.isRunning.Store(false)
		// Check again: a caller of Wake may have added work just now and still seen this goroutine
		// as running.
		if !w.HasWork() || w.isRunning.Swap(true) {
			return
		}
	}
}

// GrowStack grows a new goroutine's stack to 8 KiB in one step. Otherwise the runtime would double
// the stack several times in deeply nested calls, and adjust every frame each time. With 1,000 busy
// groups, growing stacks would then take 12 % of the CPU time instead of 5 %. Pass 0: the argument
// and the result only keep the compiler from removing the frame.
//
//go:noinline
func GrowStack(i int) byte {
	var frame [4 << 10]byte
	return frame[i]
}
