package rafttest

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

	"github.com/hashicorp/raft"
)

// This file is the framework of the conformance suites. A check is a function that collects
// findings; CheckLogStore and the other suites turn the findings into failed subtests. Checks do
// not report to the testing.T, so the suites' own tests can run them on faulty implementations and
// inspect the findings.

// checkLimit is the timeout of one check. Only a check that hangs reaches it.
const checkLimit = 30 * time.Second

// A CheckOption tells a conformance suite about the implementation that it checks.
type CheckOption func(*checkOptions)

type checkOptions struct {
	volatile   bool
	deviations map[string]deviation
	fsmState   func(raft.FSM) any
	openFSM    func(dir string) (raft.DurableFSM, error)
}

// Volatile declares that a store loses its content when it is closed. The suite then never reopens
// the store, and does not check persistence. Suites that open no directory ignore the option.
func Volatile() CheckOption {
	return func(o *checkOptions) { o.volatile = true }
}

// Deviation declares that the implementation is known to fail a check, and gives the reason why the
// failure is acceptable. The argument check is the name of the subtest. If the check fails, the
// subtest logs the failures and is marked as skipped. If the check passes, the subtest fails, so
// that the outdated option gets removed, unless it has only tolerated a harmless deviation, or
// [CheckFSM] names it as an exception.
func Deviation(check, reason string) CheckOption {
	return func(o *checkOptions) { o.deviations[check] = deviation{reason: reason} }
}

// RareDeviation declares that the implementation fails a check intermittently, and why this is
// accepted. Unlike with [Deviation], the check is allowed to pass.
func RareDeviation(check, reason string) CheckOption {
	return func(o *checkOptions) { o.deviations[check] = deviation{reason, true} }
}

type deviation struct {
	reason string
	rare   bool
}

func newCheckOptions(options []CheckOption) *checkOptions {
	o := &checkOptions{deviations: map[string]deviation{}}
	for _, option := range options {
		option(o)
	}
	return o
}

// check is one test of a conformance suite, with the texts that explain its failure.
type check[R any] struct {
	name      string // the name of the subtest
	contract  string // the behavior that raft relies on
	otherwise string // the consequence of breaking the contract
	run       func(R)
}

// suite is the list of conformance checks for one interface, such as LogStore. Each check sets up a
// fresh instance of the implementation under test.
type suite []check[*probe]

// bindChecks builds a suite whose checks each run on a fresh result of setUp.
func bindChecks[R any](checks []check[R], setUp func(p *probe) R) suite {
	var s suite
	for _, c := range checks {
		s = append(s, check[*probe]{c.name, c.contract, c.otherwise, func(p *probe) { c.run(setUp(p)) }})
	}
	return s
}

// test runs the suite as subtests of t.
func (s suite) test(t *testing.T, o *checkOptions) {
	t.Helper()
	unknown := map[string]bool{}
	for name := range o.deviations {
		unknown[name] = true
	}
	for _, c := range s {
		delete(unknown, c.name)
		t.Run(c.name, func(t *testing.T) {
			d, deviates := o.deviations[c.name]
			v := examine(c, t.TempDir(), checkLimit)
			switch {
			case deviates && len(v.findings) > 0:
				t.Skipf("known deviation: %s\n%s", d.reason, v.report(c))
			case deviates && !d.rare && !v.hasTolerated:
				t.Errorf("the implementation passes this check, or it is skipped, but it is listed as a deviation: %s", d.reason)
			case len(v.findings) > 0:
				t.Error(v.report(c))
			case v.skipped != "":
				t.Skip(v.skipped)
			}
		})
	}
	for name := range unknown {
		t.Errorf("Deviation names no such check: %s", name)
	}
}

// probe collects the failure messages (findings) and cleanups of one running conformance check, as
// a testing.T does for a test.
type probe struct {
	dir   string        // a temporary directory, empty at first
	ended chan struct{} // closed when the check has returned, before the cleanups

	progress atomic.Int64 // counts an FSM's applied commands, so that a slow one does not count as hung

	mu       sync.Mutex
	cleanups []func()
	findings []string
	skipped  string

	hasTolerated bool
}

// verdict is the result of a conformance check: its failure messages, or why it was skipped.
type verdict struct {
	findings []string
	skipped  string // the reason, if the check was skipped

	hasTolerated bool // see tolerate
}

// report formats the failure messages of a check, together with the contract that the check tests.
func (v verdict) report(c check[*probe]) string {
	return fmt.Sprintf("%s\ncontract:  %s\notherwise: %s", strings.Join(v.findings, "\n"), c.contract, c.otherwise)
}

// examine runs one conformance check and returns its result. The check has its own goroutine, so
// that a panic, or a hang for longer than limit, becomes a failure message. A hang leaks the
// goroutine.
func examine(c check[*probe], dir string, limit time.Duration) verdict {
	p := &probe{dir: dir, ended: make(chan struct{})}
	done := p.spawn(func() {
		defer p.cleanUp()
		defer close(p.ended)
		p.guard(func() { c.run(p) })
	})
	if !p.awaitWhileBusy(done, limit) {
		p.errorf("a call has not returned after %v", limit)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return verdict{slices.Clone(p.findings), p.skipped, p.hasTolerated}
}

// awaitWhileBusy reports whether done is closed before the check goes without progress for limit.
func (p *probe) awaitWhileBusy(done <-chan struct{}, limit time.Duration) bool {
	for {
		before := p.progress.Load()
		select {
		case <-done:
			return true
		case <-time.After(limit):
			if p.progress.Load() == before {
				return false
			}
			p.tolerate() // a Deviation may say that the check is too slow
		}
	}
}

// spawn runs f on a goroutine and returns a channel that is closed when it is done.
func (p *probe) spawn(f func()) <-chan struct{} {
	done := make(chan struct{})
	go func() {
		defer close(done)
		p.guard(f)
	}()
	return done
}

// guard calls f and turns a panic into a failure of the running check.
func (p *probe) guard(f func()) {
	defer func() {
		if v := recover(); v != nil {
			p.errorf("panic: %v\n%s", v, debug.Stack())
		}
	}()
	f()
}

// errorf records a failure of the running check, which continues. Any goroutine may call it.
func (p *probe) errorf(format string, args ...any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	const enough = 5
	if len(p.findings) < enough {
		p.findings = append(p.findings, fmt.Sprintf(format, args...))
	}
}

// tolerate records that the implementation deviates in a way that does a server no harm. The check
// passes, with or without a [Deviation].
func (p *probe) tolerate() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.hasTolerated = true
}

// fatalf records a failure of the running check and ends the calling goroutine.
func (p *probe) fatalf(format string, args ...any) {
	p.errorf(format, args...)
	runtime.Goexit()
}

// must fails the running check and ends the calling goroutine if err is not nil.
func (p *probe) must(err error, format string, args ...any) {
	if err != nil {
		p.fatalf("%s: %v", fmt.Sprintf(format, args...), err)
	}
}

// skipf ends the running check as skipped, with the reason why it does not apply to the
// implementation.
func (p *probe) skipf(format string, args ...any) {
	p.mu.Lock()
	p.skipped = fmt.Sprintf(format, args...)
	p.mu.Unlock()
	runtime.Goexit()
}

// failed reports whether the running check has recorded a failure.
func (p *probe) failed() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.findings) > 0
}

// cleanup registers f to run after the check. Cleanups run in reverse order.
func (p *probe) cleanup(f func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.cleanups = append(p.cleanups, f)
}

func (p *probe) cleanUp() {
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
	*probe
	open     func(dir string) (S, error)
	volatile bool
	store    S
}

func newOpenStore[S any](p *probe, open func(dir string) (S, error), o *checkOptions) *openStore[S] {
	s := &openStore[S]{probe: p, open: open, volatile: o.volatile}
	s.openNow()
	p.cleanup(s.close)
	return s
}

func (s *openStore[S]) openNow() {
	store, err := s.open(s.dir)
	s.must(err, "open")
	s.store = store
}

func (s *openStore[S]) close() {
	if c, ok := any(s.store).(io.Closer); ok {
		if err := c.Close(); err != nil {
			s.errorf("Close: %v", err)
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
