package progress

import (
	"testing"
	"time"
)

var restoredAt = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

// However often a cluster was restored, and however busy it was, another one restores above it.
func TestRestoreIndexExceedsAllUsedOnes(t *testing.T) {
	const perSecond = 900_000
	for _, pause := range []time.Duration{0, time.Second, time.Minute, 24 * time.Hour} {
		now, last := restoredAt, uint64(1000)
		for range 10 {
			index, dueAt := RestoreIndex(last, now)
			if wait := dueAt.Sub(now); index <= LeastRestoreIndex(last, now) || !SpansRestore(last, index) || wait > 1200*time.Millisecond {
				t.Fatalf("%d follows %d, after %v", index, last, wait)
			}
			now, last = dueAt.Add(pause), index+1+perSecond*uint64(pause/time.Second)
			if other, _ := RestoreIndex(1000, now); other <= last {
				t.Fatalf("with pauses of %v, a new cluster restores at %d, below %d", pause, other, last)
			}
		}
	}
}

func TestRestoreIndexFarAheadOfTheClock(t *testing.T) {
	const last = 1 << 60
	if index, dueAt := RestoreIndex(last, restoredAt); index <= last+RestoreGap || !dueAt.Equal(restoredAt) {
		t.Errorf("the index is %d, and is due at %v", index, dueAt)
	}
}

func TestCountAfterARepeatedRestore(t *testing.T) {
	first, dueAt := RestoreIndex(1000, restoredAt)
	second, _ := RestoreIndex(first+10, dueAt)
	if got := Count(first+10, second, second+5); got != 6 {
		t.Errorf("a snapshot and five entries count as %d", got)
	}
	if got := Count(first+10, first+40_000_001, first+50_000_010); got != 50_000_000 {
		t.Errorf("50 million entries count as %d", got)
	}
}

// Only a start right after its recovery waits for the clock.
func TestRaisedIndex(t *testing.T) {
	term := LeastRestoreIndex(1000, restoredAt)
	for pause, waits := range map[time.Duration]bool{0: true, 2 * time.Second: false, time.Hour + time.Millisecond: false} {
		now := restoredAt.Add(pause)
		index, dueAt := RaisedIndex(term, now)
		if index <= term || dueAt.After(now) != waits || index > clockIndex(dueAt) || !SpansRestore(1000, index) {
			t.Errorf("after %v, the index %d follows the term %d, and is due in %v", pause, index, term, dueAt.Sub(now))
		}
	}
}
