package handoff

import (
	"errors"
	"fmt"
	"runtime/debug"
	"sync/atomic"
)

// This file carries a panic of a service's middleware back to the goroutine of its handler.
// Servers recover from a handler's panic, but one on any other goroutine ends the process.

// ErrCaught is the result of a call whose panic a Relay has caught.
var ErrPanicked = errors.New("a middleware or an interceptor of the service has panicked")

// PanicRelay keeps the first panic of the calls that serve one request. It is safe for concurrent use.
type PanicRelay struct{ first atomic.Pointer[error] }

// Catch must be deferred. If its caller panics, it keeps the panic and sets *err to ErrCaught.
func (r *PanicRelay) Catch(err *error) {
	if failure := recover(); failure != nil {
		traced := fmt.Errorf("%v\n\n%s", failure, debug.Stack())
		r.first.CompareAndSwap(nil, &traced)
		*err = ErrPanicked
	}
}

// Raise repeats the panic that was caught, if any. The new value has the text of the old one, and
// its stack.
func (r *PanicRelay) Raise() {
	if failure := r.first.Load(); failure != nil {
		panic(*failure)
	}
}
