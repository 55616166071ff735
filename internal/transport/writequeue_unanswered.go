package transport

import "sync/atomic"

const (
	// MaxUnanswered and MaxUnansweredBytes bound the requests of one connection that have been read
	// and not been answered. A single request may be larger than MaxUnansweredBytes.
	MaxUnanswered      = 64
	MaxUnansweredBytes = 16 << 20
)

// Unanswered counts a connection's requests that have been read but not answered, for
// back-pressure. The read loop calls Wait and Add; the goroutine that responds calls Remove.
type Unanswered struct {
	requests, bytes atomic.Int64
	shrunk          chan struct{} // signals a Remove; capacity 1
}

// NewUnanswered returns a counter of a connection's requests that await a response, starting at
// zero.
func NewUnanswered() *Unanswered { return &Unanswered{shrunk: make(chan struct{}, 1)} }

// Wait blocks until the number and total size of a connection's unanswered requests are below their
// limits. It returns false if dead is closed first.
func (u *Unanswered) Wait(dead <-chan struct{}) bool {
	for u.requests.Load() >= MaxUnanswered || u.bytes.Load() >= MaxUnansweredBytes {
		select {
		case <-u.shrunk:
		case <-dead:
			return false
		}
	}
	return true
}

// Add counts a request of the given size as read and awaiting its response.
func (u *Unanswered) Add(bytes int64) {
	u.requests.Add(1)
	u.bytes.Add(bytes)
}

// Remove subtracts an answered request of the given size.
func (u *Unanswered) Remove(bytes int64) {
	u.requests.Add(-1)
	u.bytes.Add(-bytes)
	select {
	case u.shrunk <- struct{}{}:
	default:
	}
}

// IsEmpty reports whether every request read from the connection has been answered.
func (u *Unanswered) IsEmpty() bool { return u.requests.Load() == 0 }
