// Package conformance has rafttest's conformance suites for stores and transports, and the
// framework that they share with its suite for FSMs.
//
// A check is a function that collects findings; [Suite.Test] turns the findings into failed
// subtests. Checks do not report to the testing.T, so the suites' own tests can run them on faulty
// implementations and inspect the findings.
package conformance

import (
	"fmt"
	"io"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// CheckLimit is the timeout of one check. Only a check that hangs reaches it.
const CheckLimit = 30 * time.Second

// Options holds what the user has declared about the implementation under test.
type Options struct {
	Volatile   bool                 // the store loses its content when it is closed
	Deviations map[string]Deviation // by the name of the check
}

// A Deviation is a failure of a check that the user accepts.
type Deviation struct {
	Reason string
	Rare   bool // the check may also pass
}

// Check is one test of a conformance suite, with the texts that explain its failure.
type Check[R any] struct {
	Name      string // the name of the subtest
	Contract  string // the behavior that raft relies on
	Otherwise string // the consequence of breaking the contract
	Run       func(R)
}

// Suite is the list of conformance checks for one interface, such as LogStore. Each check sets up a
// fresh instance of the implementation under test.
type Suite []Check[*Probe]

// BindChecks builds a suite whose checks each run on a fresh result of setUp.
func BindChecks[R any](checks []Check[R], setUp func(p *Probe) R) Suite {
	var s Suite
	for _, c := range checks {
		s = append(s, Check[*Probe]{c.Name, c.Contract, c.Otherwise, func(p *Probe) { c.Run(setUp(p)) }})
	}
	return s
}

// Test runs the suite as subtests of t.
func (s Suite) Test(t *testing.T, o *Options) {
	t.Helper()
	unknown := map[string]bool{}
	for name := range o.Deviations {
		unknown[name] = true
	}
	for _, c := range s {
		delete(unknown, c.Name)
		t.Run(c.Name, func(t *testing.T) {
			d, deviates := o.Deviations[c.Name]
			v := Examine(c, t.TempDir(), CheckLimit)
			switch {
			case deviates && len(v.Findings) > 0:
				t.Skipf("known deviation: %s\n%s", d.Reason, v.Report(c))
			case deviates && !d.Rare && !v.HasTolerated:
				t.Errorf("the implementation passes this check, or it is skipped, but it is listed as a deviation: %s", d.Reason)
			case len(v.Findings) > 0:
				t.Error(v.Report(c))
			case v.Skipped != "":
				t.Skip(v.Skipped)
			}
		})
	}
	for name := range unknown {
		t.Errorf("Deviation names no such check: %s", name)
	}
}

// Probe collects the failure messages (findings) and cleanups of one running conformance check, as
// a testing.T does for a test.
type Probe struct {
	Dir   string        // a temporary directory, empty at first
	ended chan struct{} // closed when the check has returned, before the cleanups

	Progress atomic.Int64 // counts an FSM's applied commands, so that a slow one does not count as hung

	mu       sync.Mutex
	cleanups []func()
	findings []string
	skipped  string

	hasTolerated bool
}

// Verdict is the result of a conformance check: its failure messages, or why it was skipped.
type Verdict struct {
	Findings []string
	Skipped  string // the reason, if the check was skipped

	HasTolerated bool // see Tolerate
}

// Report formats the failure messages of a check, together with the contract that the check tests.
func (v Verdict) Report(c Check[*Probe]) string {
	return fmt.Sprintf("%s\ncontract:  %s\notherwise: %s", strings.Join(v.Findings, "\n"), c.Contract, c.Otherwise)
}

// Examine runs one conformance check and returns its result. The check has its own goroutine, so
// that a panic, or a hang for longer than limit, becomes a failure message. A hang leaks the
// goroutine.
func Examine(c Check[*Probe], dir string, limit time.Duration) Verdict {
	p := &Probe{Dir: dir, ended: make(chan struct{})}
	done := p.Spawn(func() {
		defer p.cleanUp()
		defer close(p.ended)
		p.guard(func() { c.Run(p) })
	})
	if !p.AwaitWhileBusy(done, limit) {
		p.Errorf("a call has not returned after %v", limit)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return Verdict{slices.Clone(p.findings), p.skipped, p.hasTolerated}
}

// AwaitWhileBusy reports whether done is closed before the check goes without progress for limit.
func (p *Probe) AwaitWhileBusy(done <-chan struct{}, limit time.Duration) bool {
	for {
		before := p.Progress.Load()
		select {
		case <-done:
			return true
		case <-time.After(limit):
			if p.Progress.Load() == before {
				return false
			}
			p.Tolerate() // a Deviation may say that the check is too slow
		}
	}
}

// Spawn runs f on a goroutine and returns a channel that is closed when it is done.
func (p *Probe) Spawn(f func()) <-chan struct{} {
	done := make(chan struct{})
	go func() {
		defer close(done)
		p.guard(f)
	}()
	return done
}

// guard calls f and turns a panic into a failure of the running check.
func (p *Probe) guard(f func()) {
	defer func() {
		if v := recover(); v != nil {
			p.Errorf("panic: %v\n%s", v, debug.Stack())
		}
	}()
	f()
}

// Errorf records a failure of the running check, which continues. Any goroutine may call it.
func (p *Probe) Errorf(format string, args ...any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	const enough = 5
	if len(p.findings) < enough {
		p.findings = append(p.findings, fmt.Sprintf(format, args...))
	}
}

// Tolerate records that the implementation deviates in a way that does a server no harm. The check
// passes, with or without a [Deviation].
func (p *Probe) Tolerate() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.hasTolerated = true
}

// Fatalf records a failure of the running check and ends the calling goroutine.
func (p *Probe) Fatalf(format string, args ...any) {
	p.Errorf(format, args...)
	runtime.Goexit()
}

// Must fails the running check and ends the calling goroutine if err is not nil.
func (p *Probe) Must(err error, format string, args ...any) {
	if err != nil {
		p.Fatalf("%s: %v", fmt.Sprintf(format, args...), err)
	}
}

// Skipf ends the running check as skipped, with the reason why it does not apply to the
// implementation.
func (p *Probe) Skipf(format string, args ...any) {
	p.mu.Lock()
	p.skipped = fmt.Sprintf(format, args...)
	p.mu.Unlock()
	runtime.Goexit()
}

// Failed reports whether the running check has recorded a failure.
func (p *Probe) Failed() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.findings) > 0
}

// Cleanup registers f to run after the check. Cleanups run in reverse order.
func (p *Probe) Cleanup(f func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.cleanups = append(p.cleanups, f)
}

func (p *Probe) cleanUp() {
	p.mu.Lock()
	cleanups := p.cleanups
	p.mu.Unlock()
	for _, cleanup := range slices.Backward(cleanups) {
		p.guard(cleanup)
	}
}

// openStore holds the store under test, which a check can close and reopen in its temporary
// directory.
type openStore[S any] struct {
	*Probe
	open     func(dir string) (S, error)
	volatile bool
	store    S
}

func newOpenStore[S any](p *Probe, open func(dir string) (S, error), o *Options) *openStore[S] {
	s := &openStore[S]{Probe: p, open: open, volatile: o.Volatile}
	s.openNow()
	p.Cleanup(s.close)
	return s
}

func (s *openStore[S]) openNow() {
	store, err := s.open(s.Dir)
	s.Must(err, "open")
	s.store = store
}

func (s *openStore[S]) close() {
	if c, ok := any(s.store).(io.Closer); ok {
		if err := c.Close(); err != nil {
			s.Errorf("Close: %v", err)
		}
	}
	var closed S
	s.store = closed
}

// reopen closes the store and opens it again. It does nothing for a volatile store.
func (s *openStore[S]) reopen() {
	if s.volatile {
		return
	}
	s.close()
	s.openNow()
}
