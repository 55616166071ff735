package main

import (
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/suites/safety/scenarios/verdict"
)

const (
	// patience is the timeout for a step that even a faulty library completes.
	patience = 20 * time.Second

	// prompt is the timeout for a step that a faulty library may never complete. The timeout is far
	// longer than a correct library needs, so a step that times out reveals a bug.
	prompt = 10 * time.Second

	// settle is how long a history waits for internal events that it cannot observe. A correct
	// library passes the history even if those events take longer.
	settle = 100 * time.Millisecond
)

// stage holds the network of a running history, and receives its verdict.
type stage struct {
	net     *network
	log     io.Writer            // receives the library's log
	outcome chan verdict.Verdict // only the first verdict counts

	setting     string        // if set, begins the verdict's detail
	longestWait *atomic.Int64 // in nanoseconds, see timeWait
}

// play runs a history to its verdict.
func play(run func(*stage), log io.Writer) verdict.Verdict {
	s := &stage{net: newNetwork(), log: log, outcome: make(chan verdict.Verdict, 1), longestWait: new(atomic.Int64)}
	go func() {
		run(s)
		s.decide(verdict.Safe, "")
	}()
	return <-s.outcome
}

// decide reports the history's verdict, and ends the calling goroutine.
func (s *stage) decide(kind verdict.Kind, detail string) {
	if s.setting != "" {
		detail = strings.TrimSuffix(s.setting+", "+detail, ", ")
	}
	select {
	case s.outcome <- verdict.Verdict{Kind: kind, Detail: detail, Wait: time.Duration(s.longestWait.Load())}:
	default:
	}
	runtime.Goexit()
}

// timeWait returns a function that notes the time since this call as a wait of clients or of the
// operator. Only the history's own goroutine may use it.
func (s *stage) timeWait() (end func()) {
	begin := time.Now()
	return func() { s.longestWait.Store(max(s.longestWait.Load(), int64(time.Since(begin)))) }
}

// violated ends the history: the library broke a promise.
func (s *stage) violated(format string, args ...any) {
	s.decide(verdict.Violated, fmt.Sprintf(format, args...))
}

// must ends the history as undecided if err is not nil.
func (s *stage) must(err error) {
	if err != nil {
		s.decide(verdict.Undecided, err.Error())
	}
}

// await waits for a condition that the history needs. After a timeout it ends the history as
// undecided.
func (s *stage) await(what string, condition func() bool) {
	if !within(patience, condition) {
		s.decide(verdict.Undecided, "timed out waiting for "+what)
	}
}

// within reports whether a condition becomes true within limit.
func within(limit time.Duration, condition func() bool) bool {
	for end := time.Now().Add(limit); time.Now().Before(end); time.Sleep(time.Millisecond) {
		if condition() {
			return true
		}
	}
	return condition()
}

// ends runs the given function and waits up to limit for it. It returns the function's error, and
// whether the function returned in time.
func ends(limit time.Duration, call func() error) (err error, ended bool) {
	done := make(chan error, 1)
	go func() { done <- call() }()
	select {
	case err = <-done:
		return err, true
	case <-time.After(limit):
		return nil, false
	}
}

// succeed waits for a future that must succeed for the history to go on.
func (s *stage) succeed(f raft.Future) {
	err, ended := ends(patience, f.Error)
	if !ended {
		err = fmt.Errorf("a future in the history's setup (%T) does not complete", f)
	}
	s.must(err)
}

// mustEnd returns the error of a call, or ends the history as hanging if the call does not
// return.
func (s *stage) mustEnd(call func() error, format string, args ...any) error {
	err, ended := ends(prompt, call)
	if !ended {
		s.decide(verdict.Hangs, fmt.Sprintf(format, args...))
	}
	return err
}

// dir returns a new temporary directory, which the driver removes after the process exits.
func (s *stage) dir() string {
	dir, err := os.MkdirTemp("", "raft")
	s.must(err)
	return dir
}

// same reports whether two lists of commands are equal.
func same(got []string, want ...string) bool { return slices.Equal(got, want) }

// logger returns the logger of a server. It formats nothing unless the log is wanted.
func (s *stage) logger(id raft.ServerID) hclog.Logger {
	if s.log == io.Discard {
		return hclog.NewNullLogger()
	}
	return hclog.New(&hclog.LoggerOptions{Name: string(id), Output: s.log, TimeFormat: "04:05.000"})
}
