//go:build !windows

package dial

import "syscall"

const (
	refused  = syscall.ECONNREFUSED
	notLocal = syscall.EADDRNOTAVAIL
)

// reset lists the errors that mean that the peer closed the connection with data unread.
var reset = []error{syscall.ECONNRESET, syscall.EPIPE}
