package again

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
		t.Errorf("after many times in vain: %v", got)
	}
	if got := c.Delay(20, 10); got != 20 {
		t.Errorf("%d, which is less than at first", got)
	}
}
