package progress

import (
	"testing"
	"time"
)

func TestRouteHasRoom(t *testing.T) {
	now := time.Now()
	var r Route
	answered := func(took time.Duration, bytes int) func() { return func() { r.Answered(now, took, bytes) } }
	later := func(took time.Duration) func() {
		return func() { now = now.Add(routePeriod); r.Answered(now, took, 0) }
	}
	for _, tt := range []struct {
		what   string
		do     func()
		waited time.Duration
		room   int // the number of bytes in flight from which no extra request is sent
	}{
		{"an untried line", func() { r.Measured(now, 80*ms) }, 0, firstExtraBytes},
		{"the next answer is overdue", func() {}, 161 * ms, 0},
		{"the line has carried a burst", answered(160*ms, 100*kib), 160 * ms, 200 * kib},
		{"a small request follows", answered(81*ms, kib), 0, 200 * kib},
		{"the line has carried much", answered(90*ms, 900*kib), 0, maxExtraBytes},
		{"an answer is late", answered(161*ms, 900*kib), 0, 0},
		{"answers are prompt again", answered(81*ms, kib), 0, firstExtraBytes},
		{"the route has become longer", later(300 * ms), 0, 0},
		{"the shorter route is forgotten", later(300 * ms), 0, firstExtraBytes},
		{"all answers wait in a long queue", func() { later(time.Second)(); later(time.Second)() }, 0, 0},
	} {
		tt.do()
		hasRoom := func(bytes int) bool { return r.HasRoom(bytes, tt.waited, 500*ms) }
		if hasRoom(tt.room) || tt.room > 0 && !hasRoom(tt.room-1) {
			t.Errorf("%s: the room does not end at %d bytes: %+v", tt.what, tt.room, r)
		}
	}
}
