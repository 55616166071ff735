package handoff

import "sync/atomic"

// A Signal wakes all goroutines that wait for its next firing. The zero value is ready for use.
type Signal struct{ next atomic.Pointer[chan struct{}] }

// Next returns a channel that the next call of Fire closes.
func (s *Signal) Next() <-chan struct{} {
	for {
		if c := s.next.Load(); c != nil {
			return *c
		}
		s.next.CompareAndSwap(nil, new(make(chan struct{})))
	}
}

// Fire wakes the waiting goroutines.
func (s *Signal) Fire() {
	if c := s.next.Load(); c != nil && s.next.CompareAndSwap(c, nil) {
		close(*c)
	}
}
