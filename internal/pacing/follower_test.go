package pacing

import (
	"testing"
	"time"
)

func TestFollower(t *testing.T) {
	now := time.Now()
	var f Follower
	appended := func(n, waiting int) { f.Appended(now, 100, n, waiting, 4*ms, ms) }
	for _, tt := range []struct {
		what string
		do   func()
		want int
		wait time.Duration
	}{
		{"a lone caller", func() { appended(1, 0) }, 1, 0},
		{"a distant leader", func() { f.Appended(now, 100, 8, 8, 4*ms, 5*ms) }, 1, 0},
		{"one caller was quicker than the others", func() { appended(1, 7) }, Never, 24 * ms},
		{"its command is committed", func() { f.Committed(now, 7) }, 8, 4 * ms},
		{"all have proposed", func() { f.Took(8); appended(8, 0) }, Never, 24 * ms},
		{"the commit is late", func() { now = now.Add(24 * ms) }, 1, 0},
		{"after a futile wait, the next is skipped", func() { f.Took(3); appended(3, 0) }, 1, 0},
		{"the wait is tried again", func() { f.Took(3); appended(3, 1) }, Never, 24 * ms},
		{"too few have proposed", func() { f.Committed(now, 1); now = now.Add(4 * ms) }, 1, 0},
		{"a stalled fsync", func() { f = Follower{}; f.Appended(now, 100, 2, 0, time.Second, ms) }, Never, maxGather},
	} {
		tt.do()
		got, until := f.Enough(now)
		if wait := max(until.Sub(now), 0); got != tt.want || wait != tt.wait {
			t.Errorf("%s: a batch needs %d commands and waits %v; want %d and %v", tt.what, got, wait, tt.want, tt.wait)
		}
	}
	if f.Holds(99) || !f.Holds(100) {
		t.Error("the hold does not end with the commit of the last batch")
	}
}
