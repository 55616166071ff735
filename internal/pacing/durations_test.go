package pacing

import (
	"math"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
)

func TestOrUsual(t *testing.T) {
	for given, want := range map[time.Duration]time.Duration{
		-1: -1, 0: 0, 1: time.Hour, time.Millisecond - 1: time.Hour, time.Millisecond: time.Millisecond, math.MaxInt64: math.MaxInt64,
	} {
		var log strings.Builder
		got := OrUsual(hclog.New(&hclog.LoggerOptions{Output: &log}), "Pause", given, time.Hour)
		isWarned := strings.Contains(log.String(), "Pause") && strings.Contains(log.String(), "nanoseconds")
		if got != want || isWarned != (given != want) {
			t.Errorf("%v becomes %v, want %v; the log has %q", given, got, want, &log)
		}
	}
}

func TestTimes(t *testing.T) {
	for _, tt := range [][3]time.Duration{{0, 5, 0}, {2, 5, 10}, {Longest, 29, 29 * Longest}, {Longest, 30, math.MaxInt64}} {
		if got := Times(tt[0], int64(tt[1])); got != tt[2] {
			t.Errorf("%d times %v is %v, want %v", tt[1], tt[0], got, tt[2])
		}
	}
}
