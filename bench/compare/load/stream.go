package load

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

// A Stream writes commands at a fixed rate for as long as its caller decides. Unlike [Write], a
// Stream counts failed writes and goes on.
//
// At most maxInFlight writes are in progress, so that a stall does not fill the process with
// waiting clients. Latency counts from the planned arrival, and so includes the wait for a turn.
type Stream struct {
	proposals *proposals
	rate      int

	failed         atomic.Uint64
	isMeasured     atomic.Bool
	isSnapshotting atomic.Bool

	// These hold the latencies of all measured writes, and of those beside a snapshot.
	all, beside histogram
}

const maxInFlight = 1024

// NewStream returns a stream of o.Rate commands a second, of o.Size bytes each.
func NewStream(sys System, o Options) (*Stream, error) {
	if o.Rate < 1 {
		return nil, fmt.Errorf("-rate is %d, but it must be positive", o.Rate)
	}
	p, err := newProposals(sys, o.Size)
	return &Stream{proposals: p, rate: o.Rate}, err
}

// Run writes until more returns false, and returns when all writes have ended. The argument of more
// is the number of writes that this call has begun.
func (s *Stream) Run(more func(begun int) bool) {
	var clients sync.WaitGroup
	defer clients.Wait()
	turns := make(chan struct{}, maxInFlight)
	start := time.Now()
	for i := 0; more(i); i++ {
		planned := awaitArrival(start, i, s.rate)
		turns <- struct{}{}
		clients.Go(func() {
			s.write(i, planned)
			<-turns
		})
	}
}

func (s *Stream) write(client int, planned time.Time) {
	isMeasured, wasSnapshotting := s.isMeasured.Load(), s.isSnapshotting.Load()
	if s.proposals.propose(client) != nil {
		s.failed.Add(1)
		return
	}
	if !isMeasured {
		return
	}
	latency := time.Since(planned)
	s.all.record(latency)
	if wasSnapshotting || s.isSnapshotting.Load() {
		s.beside.record(latency)
	}
}

// SetMeasured says whether the latencies of the writes that begin from now on count. At first they
// do not.
func (s *Stream) SetMeasured(on bool) { s.isMeasured.Store(on) }

// SetSnapshotting says whether any node is writing a snapshot now.
func (s *Stream) SetSnapshotting(on bool) { s.isSnapshotting.Store(on) }

// Metrics returns these results, for writes that were measured for the given time:
//
//	rate           successful writes per second
//	p50, p99, max  their latency in µs
//	p99beside      the p99 of the writes that began or ended beside a snapshot, if there are any
//	failed         the number of failed writes, measured or not
func (s *Stream) Metrics(measured time.Duration) Metrics {
	m := Metrics{
		"rate":   float64(s.all.count.Load()) / measured.Seconds(),
		"p50":    microseconds(s.all.quantile(0.5)),
		"p99":    microseconds(s.all.quantile(0.99)),
		"max":    microseconds(s.all.max()),
		"failed": float64(s.failed.Load()),
	}
	if s.beside.count.Load() > 0 {
		m["p99beside"] = microseconds(s.beside.quantile(0.99))
	}
	return m
}

// Check verifies that all nodes have applied the same commands: each acknowledged one, and any
// number of the failed ones. Run must have returned.
func (s *Stream) Check() error { return s.proposals.check(s.failed.Load()) }
