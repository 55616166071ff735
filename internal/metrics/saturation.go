package metrics

import (
	"math"
	"time"
)

// Saturation measures the fraction of time that a goroutine is busy. It emits a sample at most once
// a second, when the goroutine wakes up. It measures nothing while no sink is installed.
type Saturation struct {
	Thread string // the goroutine's name in the metric

	begin   time.Time
	idle    time.Duration
	waiting time.Time // when the current wait began; zero if no sink is installed
}

// Wait marks the start of an idle period of the goroutine whose load is measured.
func (s *Saturation) Wait() {
	if !Installed() {
		s.begin, s.waiting = time.Time{}, time.Time{}
		return
	}
	s.waiting = time.Now()
}

// Waited marks the end of the goroutine's idle period. If a second has passed since the last
// sample, Waited emits the fraction of that time in which the goroutine was busy.
func (s *Saturation) Waited(end time.Time) {
	if s.waiting.IsZero() {
		return
	}
	if s.begin.IsZero() {
		s.begin, s.idle = s.waiting, 0
	}
	s.idle += end.Sub(s.waiting)
	total := end.Sub(s.begin)
	if total < time.Second {
		return
	}
	share := 1 - float64(s.idle)/float64(total)
	AddSample([]string{"raft", "thread", s.Thread, "saturation"}, float32(math.Round(share*100)/100))
	s.begin, s.idle = end, 0
}
