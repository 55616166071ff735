//go:build unix

package child

import (
	"context"
	"fmt"
	"time"
)

// PollInterval is the pause between two requests for a server's status.
const PollInterval = 50 * time.Millisecond

// A Monitor polls the servers of a cluster and waits for conditions. It records the first failure,
// and every wait then returns an error. A Monitor's methods may be called from any goroutine.
type Monitor struct {
	epoch    time.Time
	describe func() string
	failed   context.Context // canceled with the first failure as its cause
	fail     context.CancelCauseFunc
}

// NewMonitor returns a Monitor whose clock starts now. describe returns the state of all servers,
// which is added to the error when a wait times out.
func NewMonitor(describe func() string) *Monitor {
	m := &Monitor{epoch: time.Now(), describe: describe}
	m.failed, m.fail = context.WithCancelCause(context.Background())
	return m
}

// Now returns the time since the monitor was made.
func (m *Monitor) Now() time.Duration { return time.Since(m.epoch) }

// Fail records err, unless it is nil or a failure has been recorded before.
func (m *Monitor) Fail(err error) {
	if err != nil {
		m.fail(err)
	}
}

// Failure returns the error that Fail has recorded, or nil.
func (m *Monitor) Failure() error { return context.Cause(m.failed) }

// A Poll describes one status request: when it was sent, and to which process.
type Poll struct {
	At  time.Time
	Run *Child
}

// IsCurrent reports whether the polled process is still the running process of s.
func (p Poll) IsCurrent(s *Server) bool { return p.Run != nil && p.Run == s.Current() }

// Watch calls poll repeatedly, whenever s is running, until ctx ends. If s crashes, the Monitor
// records a failure.
func (m *Monitor) Watch(ctx context.Context, s *Server, poll func(Poll)) {
	for ; ctx.Err() == nil; Sleep(ctx, PollInterval) {
		if err := s.CheckAlive(); err != nil {
			m.Fail(err)
			return
		}
		if p := (Poll{time.Now(), s.Current()}); p.Run != nil {
			poll(p)
		}
	}
}

// Await waits until cond holds. It returns an error if the timeout expires, the Monitor records a
// failure, or ctx ends. The error includes the argument "what", which describes the condition.
func (m *Monitor) Await(ctx context.Context, timeout time.Duration, what string, cond func() bool) error {
	deadline := time.After(timeout)
	for !cond() {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-m.failed.Done():
			return m.Failure()
		case <-deadline:
			return fmt.Errorf("timed out after %v while waiting until %s\n%s", timeout, what, m.describe())
		case <-time.After(PollInterval / 2):
		}
	}
	return nil
}

// Sleep pauses for d, or until ctx ends.
func Sleep(ctx context.Context, d time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
}
