// Package logging adapts slog to hclog, and rate-limits the log lines about a failure that recurs.
package logging

import (
	"errors"
	"fmt"
	"sync"
	"time"
)

// This file rate-limits the log lines about a failure that recurs.

// Interval is how often a persistent failure is logged again.
const Interval = time.Minute

// Lasting is how long a failure must persist to be logged before Interval has passed. This shorter
// wait applies only to a failure that has come back after its recovery was logged.
const Lasting = 10 * time.Second

// Failures rate-limits the log lines about one recurring failure: one line when it begins, one per
// minute while it persists, and one on recovery. A flapping failure gets no more lines than that,
// but is logged within seconds if it becomes persistent.
type Failures struct {
	// history is nil until the first failure, to save memory: a host has hundreds of thousands of
	// Logs, and most never see a failure.
	*history
}

type history struct {
	since    time.Time // when the current run of failures began; zero if there is none
	last     time.Time // when the latest failure occurred
	told     time.Time // when a failure was last logged
	open     bool      // a failure has been logged, and no recovery since
	failures int       // the number of failures since one was last logged
	repeats  bool      // the current run has more than one failure
	cause    error     // the text and the error of the latest failure, logged or not
}

// Func writes a log message at a fixed level, as a logger's Warn or Error method does.
type Func func(text string, args ...any)

// Failed counts one occurrence of a recurring failure, and logs it if the rate limit allows.
// Repeated lines include the number of failures since the last line, and the total duration. Failed
// reports whether it has logged.
func (t *Failures) Failed(now time.Time, log Func, text string, args ...any) (told bool) {
	if t.history == nil {
		t.history = new(history)
	}
	t.repeats = !t.since.IsZero()
	// Treat a long gap as a new run of failures, since some callers never report a recovery.
	if t.since.IsZero() || now.Sub(t.last) > 2*Interval {
		t.since = now
	}
	t.last, t.cause = now, causeOf(text, args)
	t.failures++
	if now.Before(t.NextAt()) {
		return false
	}
	if t.failures > 1 {
		args = append(args, "failures", t.failures)
	}
	if t.since != now {
		args = append(args, "lasting", now.Sub(t.since).Round(time.Millisecond).String())
	}
	t.told, t.open, t.failures = now, true, 0
	log(text, args...)
	return true
}

// causeOf turns a log line into an error, which wraps the first error among the line's values.
func causeOf(text string, args []any) error {
	for _, arg := range args {
		if err, ok := arg.(error); ok {
			return fmt.Errorf("%s: %w", text, err)
		}
	}
	return errors.New(text)
}

// Repeated returns the time and the cause of the latest failure, if that failure followed
// another without a recovery in between. Otherwise cause is nil.
func (t *Failures) Repeated() (at time.Time, cause error) {
	if !t.Lasts() || !t.repeats {
		return time.Time{}, nil
	}
	return t.last, t.cause
}

// Recurring returns the latest cause of a failure that has recurred for the time Lasting, and was
// seen again within the last Interval. It suits failures whose end nobody reports.
func (t *Failures) Recurring(now time.Time) error {
	if !t.Lasts() || t.last.Sub(t.since) < Lasting || now.Sub(t.last) > Interval {
		return nil
	}
	return t.cause
}

// Over records that a recurring failure has ended, and logs the recovery if the failure was logged.
func (t *Failures) Over(now time.Time, log Func, text string, args ...any) {
	if t.history == nil {
		return
	}
	if t.open {
		log(text, append(args, "lasted", now.Sub(t.since).Round(time.Millisecond).String())...)
	}
	t.since, t.open = time.Time{}, false
}

// Lasts reports whether there has been a failure and no recovery since.
func (t *Failures) Lasts() bool { return t.history != nil && !t.since.IsZero() }

// HasLogged reports whether a failure has ever been logged.
func (t *Failures) HasLogged() bool { return t.history != nil && !t.told.IsZero() }

// NextAt returns the earliest time at which another failure will be logged.
func (t *Failures) NextAt() time.Time {
	if !t.HasLogged() {
		return time.Time{}
	}
	at := t.told.Add(Interval)
	if lasting := t.since.Add(Lasting); !t.open && lasting.Before(at) {
		return lasting
	}
	return at
}

// SharedFailures rate-limits the log lines about one recurring failure, and is safe for concurrent use.
type SharedFailures struct {
	mu  sync.Mutex
	log Failures
}

func (t *SharedFailures) Failed(log Func, text string, args ...any) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.log.Failed(time.Now(), log, text, args...)
}

func (t *SharedFailures) Lasts() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.log.Lasts()
}

// Recurring returns nil while a line is being logged, so that a Status never waits for a logger.
func (t *SharedFailures) Recurring() error {
	if !t.mu.TryLock() {
		return nil
	}
	defer t.mu.Unlock()
	return t.log.Recurring(time.Now())
}

func (t *SharedFailures) Over(log Func, text string, args ...any) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.log.Over(time.Now(), log, text, args...)
}
