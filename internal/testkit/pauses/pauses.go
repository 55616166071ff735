// Package pauses lets tests notice a pause of their process, such as those that tools/stall makes.
package pauses

import "time"

// During calls f, and reports whether the process has stood still for half a second meanwhile.
func During(f func()) (hasPaused bool) {
	done, result := make(chan struct{}), make(chan bool)
	last := time.Now()
	go func() {
		var longest time.Duration
		for isRunning := true; isRunning; {
			select {
			case <-done:
				isRunning = false
			case <-time.After(20 * time.Millisecond):
			}
			longest, last = max(longest, time.Since(last)), time.Now()
		}
		result <- longest > time.Second/2
	}()
	defer func() {
		close(done)
		hasPaused = <-result
	}()
	f()
	return false
}
