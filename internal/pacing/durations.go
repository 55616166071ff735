package pacing

import (
	"math"
	"time"

	"github.com/hashicorp/go-hclog"
)

// This file makes a service's durations safe to compute with. People write math.MaxInt64
// for "never", and 10 for ten seconds.

// Longest stands for every longer setting. Up to 29 times as much fits into a Duration.
const Longest = 10 * 365 * 24 * time.Hour

// Bounded returns d, or Longest if d is longer.
func Bounded(d time.Duration) time.Duration { return min(d, Longest) }

// Times multiplies d by a factor that has no bound, such as a size. Neither may be negative. A
// product that would overflow is the longest Duration.
func Times(d time.Duration, factor int64) time.Duration {
	if d > 0 && factor > math.MaxInt64/int64(d) {
		return math.MaxInt64
	}
	return d * time.Duration(factor)
}

// LacksUnit reports whether d is positive but below a millisecond, as a bare number would be.
func LacksUnit(d time.Duration) bool { return 0 < d && d < time.Millisecond }

// WarnOfUnit logs that a setting lacks its unit, and which value is used.
func WarnOfUnit(logger hclog.Logger, name string, d, used time.Duration) {
	logger.Warn(name+" is below a millisecond: a Duration counts nanoseconds, so multiply it by a unit such as time.Second",
		"given", d.String(), "used", used.String())
}

// OrUsual returns the setting d. If d lacks its unit, OrUsual logs a warning and returns usual.
func OrUsual(logger hclog.Logger, name string, d, usual time.Duration) time.Duration {
	if !LacksUnit(d) {
		return d
	}
	WarnOfUnit(logger, name, d, usual)
	return usual
}
