package pacing

import "time"

// This file provides exponential backoff for automatic reactions to faults, such as
// reconnecting or transferring leadership. A reaction that did not help is repeated less and less
// often.

// Backoff is an exponential backoff for a corrective action, such as a leadership transfer: each
// attempt that does not help doubles the time that must pass before the next. The wait is capped,
// so the action is never disabled. The zero value starts at the shortest wait.
type Backoff struct {
	failures int // the number of consecutive attempts that did not help
}

// Fail counts a corrective action that did not help, which doubles the wait before the next
// attempt.
func (c *Backoff) Fail() { c.failures = min(c.failures+1, maxFailures) }

// maxFailures caps the count of failed attempts. This many doublings take any wait to its maximum.
const maxFailures = 32

// Reset resets the backoff to its shortest wait, after a corrective action has succeeded.
func (c *Backoff) Reset() { c.failures = 0 }

// Delay returns how long to wait before the next attempt. The wait starts at the argument least,
// doubles with each consecutive attempt that did not help, and never exceeds the argument most.
func (c Backoff) Delay(least, most time.Duration) time.Duration {
	for range c.failures {
		if least >= most/2 {
			return max(least, most)
		}
		least *= 2
	}
	return least
}
