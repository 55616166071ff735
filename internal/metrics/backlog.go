package metrics

import (
	"sync"
	"sync/atomic"
	"time"
)

const (
	// maxSamples bounds the memory of a Timer. Further samples are dropped until the sink catches
	// up.
	maxSamples = 4096

	// turn is how many increments or samples one call of EmitSome emits, so that the backlog of one
	// metric delays no other for long.
	turn = 64
)

// Counter holds increments of a counter that the sink has yet to get. It is safe for concurrent
// use.
type Counter struct{ pending atomic.Int64 }

// Incr counts one increment. It never blocks.
func (c *Counter) Incr() { c.pending.Add(1) }

// IsPending reports whether there are increments to emit.
func (c *Counter) IsPending() bool { return c.pending.Load() > 0 }

// EmitSome emits some of the increments one by one, because some sinks report their number. Only
// one goroutine at a time may emit.
func (c *Counter) EmitSome(name []string) {
	n := min(c.pending.Load(), turn)
	c.pending.Add(-n)
	for range n {
		IncrCounter(name, 1)
	}
}

// EmitSum emits all increments as one.
func (c *Counter) EmitSum(name []string) {
	if n := c.pending.Swap(0); n > 0 {
		IncrCounter(name, float32(n))
	}
}

// Timer holds samples of a timer that the sink has yet to get. It is safe for concurrent use.
type Timer struct {
	mu      sync.Mutex
	pending []time.Duration
}

// Add records n samples, whose values it gets from sample. If not all fit, it keeps an evenly
// spaced selection. It does not wait for the sink.
func (t *Timer) Add(n int, sample func(i int) time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	kept := min(n, maxSamples-len(t.pending))
	for i := range kept {
		t.pending = append(t.pending, sample(int(int64(i)*int64(n)/int64(kept))))
	}
}

// IsPending reports whether there are samples to emit.
func (t *Timer) IsPending() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.pending) > 0
}

// EmitSome emits the oldest samples.
func (t *Timer) EmitSome(name []string) {
	for _, d := range t.take(turn) {
		MeasureSince(name, time.Now().Add(-d)) // only this call knows the service's unit of time
	}
}

func (t *Timer) take(most int) []time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	n := min(len(t.pending), most)
	taken := t.pending[:n]
	if t.pending = t.pending[n:]; len(t.pending) == 0 {
		t.pending = nil
	}
	return taken
}
