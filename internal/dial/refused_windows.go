package dial

import "syscall"

const (
	refused  syscall.Errno = 10061 // WSAECONNREFUSED
	notLocal syscall.Errno = 10049 // WSAEADDRNOTAVAIL
)

// reset lists the errors that mean that the peer closed the connection with data unread.
var reset = []error{
	syscall.Errno(10053), // WSAECONNABORTED
	syscall.Errno(10054), // WSAECONNRESET
}
