package load

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// With a fixed rate, a stall counts for every client that arrives during it, even if the stall
// outlasts the measured time.
func TestArrivalsCountAStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		stalls, ends := start.Add(600*time.Millisecond), start.Add(1600*time.Millisecond)
		l := loop{options: Options{Clients: 1, Rate: 1000, Time: time.Second}, usage: func() (Usage, error) { return Usage{}, nil }}
		var mu sync.Mutex
		calls := 0
		l.op = func(int) error {
			if time.Now().After(stalls) {
				time.Sleep(time.Until(ends))
			}
			mu.Lock()
			defer mu.Unlock()
			calls++
			return nil
		}
		m, err := l.run()
		if err != nil {
			t.Fatal(err)
		}
		near := func(got, want float64) bool { return got > 0.98*want && got < 1.02*want }
		if !near(float64(calls), 1200) || !near(m["rate"], 1000) || !near(m["max"], 1e6) || !near(m["p50"], 5e5) {
			t.Errorf("%d calls have the metrics %v; want 1,200 calls, a longest wait of 1 s and a median of 0.5 s", calls, m)
		}
	})
}
