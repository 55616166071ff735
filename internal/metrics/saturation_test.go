package metrics

import (
	"slices"
	"testing"
	"time"
)

// Saturation is the fraction of time that a goroutine is busy. Each sample covers only the time
// since the previous sample.
func TestSaturationBeginsAnew(t *testing.T) {
	emitted := captureArmon(t)
	s := Saturation{Thread: "test"}
	now := time.Now()
	for range 3 {
		s.Wait()
		s.waiting = now
		now = now.Add(time.Second)
		s.Waited(now)
		if s.idle != 0 || !s.begin.Equal(now) {
			t.Errorf("after a report: idle for %v since %v before", s.idle, now.Sub(s.begin))
		}
	}
	if got := emitted(); !slices.Contains(got, "sample raft.thread.test.saturation") {
		t.Errorf("the sink has %q", got)
	}
}
