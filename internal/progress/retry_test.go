package progress

import (
	"testing"
	"time"
)

func TestEarlyRetryPauses(t *testing.T) {
	var e EarlyRetry
	now := time.Now()
	for _, tt := range []struct {
		what      string
		isAttempt bool
		took      time.Duration
		pause     time.Duration
	}{
		{"an answer in time", false, 499 * ms, 0},
		{"a late answer", false, 500 * ms, 4 * time.Second},
		{"a quick answer", false, 3 * ms, 0},
		{"a needless attempt", true, 50 * ms, 8 * time.Second},
		{"another", true, time.Second, 16 * time.Second},
		{"a late answer after those", false, time.Second, 16 * time.Second},
		{"an attempt that helps", true, 10 * ms, 4 * time.Second},
	} {
		if tt.isAttempt && (!e.Begin(now) || e.Begin(now)) {
			t.Fatalf("%s: want exactly one attempt", tt.what)
		}
		e.Answered(now, tt.took, 0, 500*ms)
		now = now.Add(tt.pause)
		if tt.pause > 0 && e.Begin(now.Add(-1)) {
			t.Fatalf("%s: the pause is shorter than %v", tt.what, tt.pause)
		}
		if trial := e; !trial.Begin(now) {
			t.Fatalf("%s: the pause is longer than %v", tt.what, tt.pause)
		}
	}
}

func TestEarlyRetryProvenBytes(t *testing.T) {
	var e EarlyRetry
	for _, tt := range []struct {
		what          string
		took          time.Duration
		bytes         int
		piped, single int // the proven bytes
	}{
		{"an untried line", ms, 0, 0, 0},
		{"a prompt answer", 250 * ms, 100 * kib, 200 * kib, 200 * kib},
		{"a small request follows", ms, kib, 200 * kib, 200 * kib},
		{"a bulk load", 50 * ms, 8 * mib, maxProvenPiped, maxProvenSingle},
		{"a slow answer", 251 * ms, 8 * mib, 0, 0},
	} {
		e.Answered(time.Now(), tt.took, tt.bytes, 500*ms)
		const all = 16 * mib
		piped, single := all-e.Unproven(all, false), all-e.Unproven(all, true)
		if piped != tt.piped || single != tt.single {
			t.Errorf("%s: %d and %d bytes are proven, want %d and %d", tt.what, piped, single, tt.piped, tt.single)
		}
	}
}
