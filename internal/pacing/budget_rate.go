package pacing

import (
	"sync"
	"time"
)

// Rate limits the combined rate of snapshot transfers. Rates are in bytes per second; 0 is
// unlimited.
type Rate struct {
	mu  sync.Mutex
	due time.Time // when more may be sent
}

// Pause returns how long the caller must wait before it sends more snapshot data, to stay within
// the rate limit.
func (r *Rate) Pause(rate int64) time.Duration {
	if rate == 0 {
		return 0
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return time.Until(r.due)
}

// Sent records that the given number of bytes was sent, which delays the next send according to
// rate.
func (r *Rate) Sent(bytes int, rate int64) {
	if rate == 0 {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if now := time.Now(); r.due.Before(now) {
		r.due = now
	}
	r.due = r.due.Add(time.Duration(bytes) * time.Second / time.Duration(rate))
}
