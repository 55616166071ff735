package handoff

import (
	"slices"
	"testing"
)

// A slow receiver misses older values and gets only the newest one. After End, the receiver's
// channel is closed.
func TestSlowReceiverGetsNewestValue(t *testing.T) {
	var w Watch[int]
	c := w.Subscribe(t.Context())
	w.Publish(1)
	w.Publish(2)
	w.End()
	var got []int
	for v := range c {
		got = append(got, v)
	}
	if !slices.Equal(got, []int{2}) {
		t.Errorf("received %v, want [2]", got)
	}
}
