package health

import (
	"testing"
	"time"
)

func TestEveryConditionHasAName(t *testing.T) {
	var seen Conditions
	for c := range All.Each() {
		if seen |= c; c.String() == "" || Named(c.String()) != c {
			t.Errorf("the condition %#x has the name %q, which stands for %#x", uint64(c), c, uint64(Named(c.String())))
		}
	}
	if seen != All {
		t.Errorf("Each yields only %v", seen)
	}
}

func TestAbilities(t *testing.T) {
	for _, tt := range []struct {
		conditions Conditions
		left       Abilities
	}{
		{0, Acknowledge | KeepUp | Vote | Serve | Lead | Return},
		{Notices | DiskSlow, Acknowledge | KeepUp | Vote | Serve | Lead | Return},
		{CatchingUp, Acknowledge | Vote | Return},
		{Disputing, Vote | Return},
		{Replaying | CertificateRefused, Acknowledge | KeepUp | Vote},
	} {
		for a := Acknowledge; a <= Return; a <<= 1 {
			if got := tt.conditions.Allow(a); got != (tt.left&a != 0) {
				t.Errorf("Allow(%#b) is %t for %q", a, got, tt.conditions)
			}
		}
	}
}

// One bad condition outweighs any number of milder ones.
func TestDrawbacksAreOrdered(t *testing.T) {
	order := []Conditions{DiskSlow, AvoidsLeadership, DiskStalled, Preferences | DiskLow | Replaying, DiskFull, Diverged, NoState, Down}
	for i, c := range order[1:] {
		if order[i].Against(Lead) >= c.Against(Lead) {
			t.Errorf("a leader with %q is no better than one with %q", order[i], c)
		}
	}
}

func TestLag(t *testing.T) {
	var lag Lag
	for i, step := range []struct {
		at         time.Duration
		done, goal uint64
		isLate     bool
	}{
		{0, 5, 5, false},
		{time.Hour, 5, 1e6, false}, // neither the idle hour nor the number of entries counts
		{time.Hour + time.Second, 1e6, 1e6 + 1, false},
		{time.Hour + time.Second + Late, 1e6, 1e6 + 2, true},
		{2 * time.Hour, 1e6 + 1, 1e6 + 3, true}, // the next entry has yet to prove faster
		{2*time.Hour + time.Second, 1e6 + 3, 1e6 + 4, false},
		{3 * time.Hour, 1e6 + 3, 1e6 + 4, true},
		{4 * time.Hour, 1e6 + 4, 1e6 + 4, false},
	} {
		if lag.Observe(time.Time{}.Add(step.at), step.done, step.goal); lag.IsLate() != step.isLate {
			t.Errorf("step %d: IsLate is %t", i, lag.IsLate())
		}
	}
}
