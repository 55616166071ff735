package metrics

import (
	"testing"
	"time"
)

func TestTimerKeepsABoundedSelection(t *testing.T) {
	var timer Timer
	for range 2 {
		timer.Add(10*maxSamples, func(i int) time.Duration { return time.Duration(i) })
	}
	kept := timer.take(10 * maxSamples)
	if len(kept) != maxSamples || kept[maxSamples-1] != 10*(maxSamples-1) || timer.IsPending() {
		t.Errorf("the timer has kept %d samples, of which the last is %d", len(kept), kept[len(kept)-1])
	}
}
