package pacing

import (
	"testing"
	"time"
)

func TestBackoff(t *testing.T) {
	var c Backoff
	for i, want := range []time.Duration{1, 2, 4, 8, 10, 10, 0, 1, 2} {
		if want == 0 {
			c.Reset()
			continue
		}
		if got := c.Delay(1, 10); got != want {
			t.Errorf("step %d: %d, want %d", i, got, want)
		}
		c.Fail()
	}
	for range 100 {
		c.Fail()
	}
	if got := c.Delay(time.Second, time.Hour); got != time.Hour {
		t.Errorf("after 100 failures the delay is %v, want the maximum", got)
	}
	if got := c.Delay(20, 10); got != 20 {
		t.Errorf("the delay is %d, want the minimum of 20 although the maximum is lower", got)
	}
}
