// Package panics carries a panic of a service's middleware back to the goroutine of its handler.
// Servers recover from a handler's panic, but one on any other goroutine ends the process.
package panics

import (
	"errors"
	"sync/atomic"
)

// ErrCaught is the result of a call whose panic a Relay has caught.
var ErrCaught = errors.New("a middleware or an interceptor of the service has panicked")

// Relay keeps the first panic of the calls that serve one request. It is safe for concurrent use.
type Relay struct{ first atomic.Pointer[any] }

// Catch must be deferred. If its caller panics, it keeps the panic and sets *err to ErrCaught.
func (r *Relay) Catch(err *error) {
	if failure := recover(); failure != nil {
		r.keep(failure)
		*err = ErrCaught
	}
}

// keep is a function of its own, so that Catch allocates only after a panic.
func (r *Relay) keep(failure any) { r.first.CompareAndSwap(nil, &failure) }

// Raise repeats the panic that was caught, if any.
func (r *Relay) Raise() {
	if failure := r.first.Load(); failure != nil {
		panic(*failure)
	}
}
