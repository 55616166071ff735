// Package pauses measures the time in which a process did not run, because it was stopped or starved of processor time.
package pauses

import (
	"slices"
	"sync"
	"time"
)

const (
	// maxInterval is the longest time between two checks for a pause of the process. It is short because a process that is
	// starved of CPU time has many brief pauses, and only pauses longer than the interval are detected.
	maxInterval = 100 * time.Millisecond

	// maxPauses is how many pauses of the process are remembered. A follower extends its election timeout by the length of
	// the remembered pauses. If their number were unlimited, a process that hardly ever runs might never start an election.
	maxPauses = 128
)

// Log records the periods in which the process did not run. It detects such a pause when a timer tick arrives more than
// Interval late.
type Log struct {
	Interval time.Duration // the time between ticks in a process that runs

	mu       sync.Mutex
	lastTick time.Time  // when the timer last fired; zero once it has stopped
	pauses   []timeSpan // the most recent periods in which the process did not run, oldest first
}

// NewLog returns an empty record of pauses that begins at now. It sets Interval to longest or maxInterval, whichever is
// shorter. The caller must call Tick once every Interval.
func NewLog(longest time.Duration, now time.Time) *Log {
	return &Log{Interval: min(longest, maxInterval), lastTick: now}
}

type timeSpan struct{ from, to time.Time }

// after returns the length of the part of the period that lies after t.
func (s timeSpan) after(t time.Time) time.Duration { return max(0, min(s.to.Sub(s.from), s.to.Sub(t))) }

// current returns the ongoing pause of the process, if the next tick is overdue; otherwise ok is false. This check is
// needed because, when the process resumes, a node's timer may fire before Tick has recorded the pause.
func (l *Log) current(now time.Time) (p timeSpan, ok bool) {
	return timeSpan{l.lastTick.Add(l.Interval), now}, !l.lastTick.IsZero() && now.Sub(l.lastTick) > 2*l.Interval
}

// Tick records that the process is running now. If the tick is overdue, it also records the pause that has just ended.
func (l *Log) Tick(now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p, ok := l.current(now); ok {
		l.pauses = append(l.pauses[max(0, len(l.pauses)+1-maxPauses):], p)
	}
	l.lastTick = now
}

// Close tells the log that no more ticks will come, so that their absence is not mistaken for a pause.
func (l *Log) Close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lastTick = time.Time{}
}

// Between returns the total time for which the process was paused between since and now.
func (l *Log) Between(since, now time.Time) (sum time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p, ok := l.current(now); ok {
		sum = p.after(since)
	}
	for _, p := range slices.Backward(l.pauses) {
		if !p.to.After(since) {
			break
		}
		sum += p.after(since)
	}
	return sum
}
