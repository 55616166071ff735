package load

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

// A loop is one run under load. The loop is closed: each client starts its next operation when its
// previous one has returned. With Options.Rate it is open: clients arrive on schedule, whatever the
// others wait for.
type loop struct {
	options Options
	usage   func() (Usage, error)
	op      func(client int) error // The clients call this function.
	beside  func(client int) error // The writers call this function.

	phase  atomic.Int32
	failed chan error // This channel gets the first error of any client.

	// These hold the measured latencies of the clients (ops) and of the writers (extra).
	ops, extra histogram
}

// A loop goes through these phases in order.
const (
	warming int32 = iota
	measuring
	over
)

// run runs the loop, and returns when all operations have ended.
func (l *loop) run() (Metrics, error) {
	if l.options.Clients < 1 || l.options.Time <= 0 {
		return nil, fmt.Errorf("-clients is %d and -time is %v, but both must be positive", l.options.Clients, l.options.Time)
	}
	if l.beside == nil && l.options.Writers > 0 {
		return nil, fmt.Errorf("-writers with a workload other than read: %w", ErrUnsupported)
	}
	l.failed = make(chan error, 1)
	var clients sync.WaitGroup
	if l.options.Rate > 0 {
		clients.Go(func() { l.arrive(&clients) })
	} else {
		for i := range l.options.Clients {
			clients.Go(func() { l.client(i, l.op, &l.ops) })
		}
	}
	for i := range l.options.Writers {
		clients.Go(func() { l.client(i, l.beside, &l.extra) })
	}
	span, err := l.measure()
	l.phase.Store(over)
	clients.Wait()
	if err != nil {
		return nil, err
	}
	select {
	case err := <-l.failed: // An operation failed after the measured time.
		return nil, err
	default:
		return l.metrics(span), nil
	}
}

// calmMonitor computes for a moment, so that the Go runtime's monitor thread (sysmon) slows down to
// one check in 10 ms.
//
// With more concurrent fsyncs than processors, the monitor stays in the state in which the load
// finds it. An alert monitor keeps taking processors away from fsyncs, which keeps it alert and
// costs a fifth of the CPU time. Without this function, the last step of a peer's set-up would
// decide the state, and with it 10 % of the result.
func calmMonitor() {
	for start := time.Now(); time.Since(start) < 50*time.Millisecond; {
	}
}

// client calls op until the loop is over or op fails. The end time of one operation is the start
// time of the next, so each operation reads the clock only once.
func (l *loop) client(i int, op func(int) error, latencies *histogram) {
	start := time.Now()
	last := time.Duration(0)
	for l.phase.Load() != over {
		if err := op(i); err != nil {
			l.fail(i, err)
			return
		}
		now := time.Since(start)
		if l.phase.Load() == measuring {
			latencies.record(now - last)
		}
		last = now
	}
}

// arrive starts clients at a fixed rate until the loop is over. A client that arrives within the
// measured time counts, however late it starts or ends.
func (l *loop) arrive(clients *sync.WaitGroup) {
	start := time.Now()
	for i := 0; ; i++ {
		planned := start.Add(time.Duration(i) * time.Second / time.Duration(l.options.Rate))
		time.Sleep(time.Until(planned))
		phase := l.phase.Load()
		if phase == over {
			return
		}
		clients.Go(func() {
			if err := l.op(i); err != nil {
				l.fail(i, err)
			} else if phase == measuring {
				l.ops.record(time.Since(planned))
			}
		})
	}
}

func (l *loop) fail(client int, err error) {
	select {
	case l.failed <- fmt.Errorf("client %d: %w", client, err):
	default: // Another client has already failed.
	}
}

// measure waits until the warm-up is over, and then measures the clients' operations. If no
// operation finishes within Options.Time, the measurement is extended until one does.
func (l *loop) measure() (span, error) {
	if err := l.wait(l.options.Time / 5); err != nil {
		return span{}, err
	}
	return measure(l.options, l.usage, func() error {
		l.phase.Store(measuring)
		defer l.phase.Store(over)
		err := l.wait(l.options.Time)
		for err == nil && !l.measured() {
			err = l.wait(time.Millisecond)
		}
		return err
	})
}

// measured reports whether the clients, and the writers if there are any, have finished an
// operation.
func (l *loop) measured() bool {
	return l.ops.count.Load() > 0 && (l.options.Writers == 0 || l.extra.count.Load() > 0)
}

// wait sleeps for d. If a client fails meanwhile, wait returns that error at once.
func (l *loop) wait(d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case err := <-l.failed:
		return err
	case <-timer.C:
		return nil
	}
}

func (l *loop) metrics(s span) Metrics {
	ops := float64(l.ops.count.Load())
	m := s.before.perOp(s.after, ops)
	m["rate"] = ops / s.time.Seconds()
	m["p50"] = microseconds(l.ops.quantile(0.5))
	m["p99"] = microseconds(l.ops.quantile(0.99))
	m["p999"] = microseconds(l.ops.quantile(0.999))
	m["max"] = microseconds(l.ops.max())
	if flushes := s.after.Flushes - s.before.Flushes; flushes > 0 {
		m["flushes"] = float64(flushes) / ops
	}
	if l.options.Writers > 0 {
		m["writes"] = float64(l.extra.count.Load()) / s.time.Seconds()
	}
	return m
}

func microseconds(d time.Duration) float64 { return float64(d) / float64(time.Microsecond) }

// A span is a measured interval, with the usage at its start and at its end.
type span struct {
	time          time.Duration
	before, after Usage
}

// measure runs f. It returns how long f took, and the resource usage before and after the call.
func measure(o Options, usage func() (Usage, error), f func() error) (s span, err error) {
	stop, err := startProfiles(o)
	if err != nil {
		return span{}, err
	}
	defer func() { err = errors.Join(err, stop()) }()
	if s.before, err = usage(); err != nil {
		return span{}, err
	}
	start := time.Now()
	if err := f(); err != nil {
		return span{}, err
	}
	s.time = time.Since(start)
	s.after, err = usage()
	return s, err
}
