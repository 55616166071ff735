package progress

import "time"

// CatchUp measures whether a server keeps up with the leader's log. It works in rounds: a round
// ends when the server has the entry that was the leader's last when the round began. The zero
// value has not started.
type CatchUp struct {
	goal  uint64    // the index that the server must reach to end the round
	begun time.Time // when the round began
	since time.Time // when the current streak of fast rounds began; zero if there is none

	took time.Duration // how long the previous round has taken
}

// Observe updates the measurement from the server's match index and the leader's last index. live
// reports whether the server responds. The measurement restarts if live is false, or if the current
// round was not seen to finish within timeout. So nothing counts from before a gap in the calls.
func (c *CatchUp) Observe(now time.Time, timeout time.Duration, match, last uint64, live bool) {
	if c.begun.IsZero() || !live || now.Sub(c.begun) >= timeout {
		*c = CatchUp{goal: last, begun: now}
		return
	}
	if match < c.goal {
		return
	}
	if c.since.IsZero() {
		c.since = now
	}
	c.goal, c.begun, c.took = last, now, now.Sub(c.begun)
}

// Lag returns how long entries take to be acknowledged, by the current round and the previous one.
func (c *CatchUp) Lag(now time.Time) time.Duration { return max(c.took, now.Sub(c.begun)) }

// HasKeptUp reports whether the server has kept up with the leader's log for at least the duration
// d.
func (c *CatchUp) HasKeptUp(now time.Time, d time.Duration) bool {
	return !c.since.IsZero() && now.Sub(c.since) >= d
}
