package raft

import (
	"slices"
	"sync"
	"time"
)

// This file measures the time in which a process with a Coordinator did not run, because it was stopped or starved of
// processor time. Answers and finished writes may have been waiting all along, so a node blames neither another server
// nor its disk for that time (R37): thousands of groups would otherwise hold elections at once. Leases use real time
// (R20).

// paused returns how long the process has been paused, in total, since the given time. Without a Coordinator it returns
// 0.
func (m *groupMember) paused(since time.Time) time.Duration {
	if m == nil {
		return 0
	}
	return m.coordinator.pauses.between(since, m.node.now)
}

// runningTime returns the time elapsed since the given time, without the pauses of the process.
func (e *environment) runningTime(since time.Time) time.Duration {
	return e.now.Sub(since) - e.group.paused(since)
}

// hasRunFor reports whether the process has run for at least d since the given time. It takes no lock until d has
// elapsed on the clock, so it may be called for each request.
func (e *environment) hasRunFor(d time.Duration, since time.Time) bool {
	return e.now.Sub(since) >= d && e.runningTime(since) >= d
}

const (
	// maxPauseInterval is the longest time between two checks for a pause of the process. A starved process stops
	// many times for moments, and a pause shows only if it is longer than this.
	maxPauseInterval = 100 * time.Millisecond

	// maxPauses is how many pauses of the process are remembered. It bounds the delay with which a process that hardly
	// runs replaces a silent leader.
	maxPauses = 128
)

// pauseLog records the periods in which the process did not run, as shown by timer ticks that came more than an
// interval late.
type pauseLog struct {
	interval time.Duration // the time between ticks in a process that runs

	mu       sync.Mutex
	lastTick time.Time  // when the timer last fired; zero once it has stopped
	pauses   []timeSpan // the most recent periods in which the process did not run, oldest first
}

type timeSpan struct{ from, to time.Time }

// after returns the length of the part of the period that lies after t.
func (s timeSpan) after(t time.Time) time.Duration { return max(0, min(s.to.Sub(s.from), s.to.Sub(t))) }

// current returns the ongoing pause of the process, if the next tick is overdue; otherwise ok is false. After a
// pause the timers of nodes may fire before that tick.
func (l *pauseLog) current(now time.Time) (p timeSpan, ok bool) {
	return timeSpan{l.lastTick.Add(l.interval), now}, !l.lastTick.IsZero() && now.Sub(l.lastTick) > 2*l.interval
}

// tick records that the process runs now, and the pause before, if there was one.
func (l *pauseLog) tick(now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p, ok := l.current(now); ok {
		l.pauses = append(l.pauses[max(0, len(l.pauses)+1-maxPauses):], p)
	}
	l.lastTick = now
}

// close tells the log that no more ticks will come, so that their absence counts as no pause.
func (l *pauseLog) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lastTick = time.Time{}
}

// between returns for how long the process did not run between two times.
func (l *pauseLog) between(since, now time.Time) (sum time.Duration) {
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
