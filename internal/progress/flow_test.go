package progress

import (
	"testing"
	"time"
)

const (
	ms  = time.Millisecond
	kib = 1 << 10
	mib = 1 << 20
)

// The transport's window is 2. The round trip is 10 ms, and the last answer was for 1 MiB.
func TestWindow(t *testing.T) {
	for _, tt := range []struct {
		name   string
		flow   Flow
		took   time.Duration // the last answer
		window int
		isIdle bool
	}{
		{"single calls", Flow{IsSingle: true, IsDistant: true}, 10 * ms, 1, false},
		{"a foreign pipeline", Flow{IsDistant: true, Requests: 2, Bytes: mib}, 10 * ms, 2, false},
		{"small and near", Flow{Depth: 64, Requests: 2, Bytes: 400 * kib}, 10 * ms, 2, false},
		{"small and distant", Flow{Depth: 64, IsDistant: true, Requests: 2, Bytes: kib}, 10 * ms, 64, true},
		{"small, distant and late", Flow{Depth: 64, IsDistant: true, Requests: 2, Bytes: kib}, 21 * ms, 2, false},
		{"large and near", Flow{Depth: 64, Requests: 2, Bytes: mib}, 30 * ms, 64, false},
		{"large and distant", Flow{Depth: 64, IsDistant: true, Requests: 3, Bytes: 3 * mib}, 30 * ms, 64, false},
		{"large, with a limit that is set", Flow{Depth: 8, Requests: 2, Bytes: mib}, 30 * ms, 8, false},
		{"large, in a long queue", Flow{Depth: 64, Requests: 4, Bytes: 4 * mib}, 30 * ms, 2, false},
		{"large, on a thin line", Flow{Depth: 64, Requests: 2, Bytes: mib}, time.Second, 2, false},
		{"large and overdue", Flow{Depth: 64, Requests: 2, Bytes: mib, Waited: 111 * ms}, 10 * ms, 2, false},
		{"large, at the limit of bytes", Flow{Depth: 64, Requests: 8, Bytes: 8 * mib}, 10 * ms, 2, false},
		{"large, on a host", Flow{Depth: 64, IsShared: true, Requests: 2, Bytes: mib}, 10 * ms, 2, false},
	} {
		var r Route
		r.Measured(time.Time{}, 10*ms)
		r.Answered(time.Time{}, tt.took, mib)
		tt.flow.Ordinary, tt.flow.Patience, tt.flow.MaxQueue = 2, 500*ms, 100*ms
		if window, isIdle := tt.flow.Window(&r); window != tt.window || isIdle != tt.isIdle {
			t.Errorf("%s: window and idle time are %d, %t, want %d, %t", tt.name, window, isIdle, tt.window, tt.isIdle)
		}
	}
}
