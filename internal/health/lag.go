package health

import "time"

// Late is how long an entry may wait for a follower or a state machine before a client would
// notice.
const Late = 5 * time.Second

// Lag finds out whether entries wait long for a follower or a state machine. It times one entry
// after the other, so the number of waiting entries plays no part.
type Lag struct {
	index   uint64    // the entry that is being timed
	since   time.Time // when that entry began to wait
	isLate  bool      // that entry has waited too long
	wasLate bool      // the entry before it had to wait too long
}

// Observe records that the entries up to done have been handled, while those up to goal are there.
func (l *Lag) Observe(now time.Time, done, goal uint64) {
	switch {
	case done >= goal:
		*l = Lag{}
	case done >= l.index || goal < l.index:
		*l = Lag{index: goal, since: now, wasLate: l.isLate}
	default:
		l.isLate = now.Sub(l.since) >= Late
	}
}

// Waited returns how long the entry that is being timed has waited, or 0 if no entry waits.
func (l *Lag) Waited(now time.Time) time.Duration {
	if l.index == 0 {
		return 0
	}
	return now.Sub(l.since)
}

// IsLate reports whether entries were waiting too long at the last call of Observe.
func (l *Lag) IsLate() bool { return l.isLate || l.wasLate }
