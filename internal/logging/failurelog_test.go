package logging

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

// A failure is logged when it begins, once a minute while it lasts, and when it ends. A failure
// that comes and goes is not logged more often than that.
func TestFailureLog(t *testing.T) {
	const interval = 100 * time.Millisecond
	for _, tt := range []struct {
		name string

		// failed says whether the operation fails at a time. It is asked every 100 ms for four
		// minutes.
		failed func(at time.Duration) bool

		want string
	}{
		{"never", func(time.Duration) bool { return false }, ""},
		{"once", func(at time.Duration) bool { return at == 0 }, "0s failed []; 100ms over [lasted 100ms]"},
		{"for two minutes", func(at time.Duration) bool { return at < 2*time.Minute },
			"0s failed []; 1m0s failed [failures 600 lasting 1m0s]; 2m0s over [lasted 2m0s]"},
		{"every other time for a minute", func(at time.Duration) bool { return at <= time.Minute && at%(2*interval) == 0 },
			"0s failed []; 100ms over [lasted 100ms]; 1m0s failed [failures 300]; 1m0.1s over [lasted 100ms]"},
		{"soon again, and for long", func(at time.Duration) bool { return at == 0 || 2*time.Second <= at && at < 30*time.Second },
			"0s failed []; 100ms over [lasted 100ms]; 12s failed [failures 101 lasting 10s]; 30s over [lasted 28s]"},
		{"again after three minutes", func(at time.Duration) bool { return at%(3*time.Minute) == 0 },
			"0s failed []; 100ms over [lasted 100ms]; 3m0s failed []; 3m0.1s over [lasted 100ms]"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var l Failures
			var lines []string
			start := time.Unix(1e9, 0)
			for at := time.Duration(0); at < 4*time.Minute; at += interval {
				log := func(text string, args ...any) {
					lines = append(lines, fmt.Sprint(at, " ", text, " ", args))
				}
				if tt.failed(at) {
					l.Failed(start.Add(at), log, "failed")
				} else {
					l.Over(start.Add(at), log, "over")
				}
			}
			if got := strings.Join(lines, "; "); got != tt.want {
				t.Errorf("got  %s\nwant %s", got, tt.want)
			}
		})
	}
}
