package pacing

import (
	"slices"
	"sync"
	"time"
)

// This file measures the time in which a process did not run, because it was stopped or starved
// of CPU. Responses and finished disk writes may sit unprocessed during a pause, so the pause must
// not be blamed on another server or on the disk (R37). Otherwise thousands of groups would hold
// elections at once. Leases still use real time (R20).

const (
	// maxPauseInterval is the longest time between two checks for a pause of the process. It is
	// short because a process that is starved of CPU time has many brief pauses, and only pauses
	// longer than the interval are detected.
	maxPauseInterval = 100 * time.Millisecond

	// maxPauses is how many pauses of the process are remembered. A follower extends its election
	// timeout by the length of the remembered pauses. If their number were unlimited, a process
	// that hardly ever runs might never start an election.
	maxPauses = 128
)

// Pauses records the periods in which the process did not run. It detects such a pause when a
// timer tick arrives more than Interval late.
type Pauses struct {
	Interval time.Duration // the time between ticks in a process that runs

	mu       sync.Mutex
	lastTick time.Time  // when the timer last fired; zero once it has stopped
	pauses   []timeSpan // the most recent periods in which the process did not run, oldest first
}

// NewPauses begins to record the periods in which this process does not run, because it is
// stopped or starved of CPU. The caller must call Tick once every Interval of the result, since a
// late tick reveals such a pause. That interval is wantedInterval, but at most maxPauseInterval.
func NewPauses(wantedInterval time.Duration, now time.Time) *Pauses {
	return &Pauses{Interval: min(wantedInterval, maxPauseInterval), lastTick: now}
}

// timeSpan is the period between two instants.
type timeSpan struct{ from, to time.Time }

// lengthAfter returns the length of the part of the period that lies after t.
func (s timeSpan) lengthAfter(t time.Time) time.Duration {
	return max(0, min(s.to.Sub(s.from), s.to.Sub(t)))
}

// ongoingPause returns the ongoing pause of the process, if the next tick is overdue; otherwise ok
// is false. This check is needed because, when the process resumes, a node's timer may fire before
// Tick has recorded the pause.
func (l *Pauses) ongoingPause(now time.Time) (p timeSpan, ok bool) {
	// The pause began when the tick was due, and counts once the tick is a whole interval late.
	return timeSpan{l.lastTick.Add(l.Interval), now}, !l.lastTick.IsZero() && now.Sub(l.lastTick) > 2*l.Interval
}

// Tick records that the process is running now. If the tick is overdue, it also records the pause
// that has just ended.
func (l *Pauses) Tick(now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p, ok := l.ongoingPause(now); ok {
		l.pauses = append(l.pauses[max(0, len(l.pauses)+1-maxPauses):], p)
	}
	l.lastTick = now
}

// Close notes that no more ticks will come, so that their absence is not mistaken for a pause of
// the process.
func (l *Pauses) Close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lastTick = time.Time{}
}

// TotalBetween returns the total time for which the process was paused between since and now.
func (l *Pauses) TotalBetween(since, now time.Time) (sum time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p, ok := l.ongoingPause(now); ok {
		sum = p.lengthAfter(since)
	}
	for _, p := range slices.Backward(l.pauses) {
		if !p.to.After(since) {
			break
		}
		sum += p.lengthAfter(since)
	}
	return sum
}
