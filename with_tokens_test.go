package raft

import "testing"

func TestTermsFromTheClock(t *testing.T) {
	for _, tt := range []struct {
		about       string
		term, token uint64
		isFromClock bool
	}{
		{"an ordinary term", 5000, 7, false},
		{"that of release 20 with a clock at 1970, or of 455 recoveries with an FSM", 1 << 32, 1 << 32, false},
		{"the least that a recovery takes", minClockTerm, minClockTerm, true},
		{"an absurd one", maxClockTerm + 1, 7, false},
	} {
		if token := tokenOf(entryID{7, tt.term}); token != tt.token || isFromClock(tt.term) != tt.isFromClock {
			t.Errorf("%s: the token is %d, and isFromClock says %t", tt.about, token, isFromClock(tt.term))
		}
	}
}
