package notify

import (
	"slices"
	"testing"
)

// A receiver that does not read in time gets only the newest value, and then sees its channel closed.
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
