//go:build unix

package transport

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// isNonBlocking reports whether a socket is still in Go's non-blocking mode. A StreamLayer switches
// the socket to blocking mode if it calls File and Fd, for example to set socket options.
func isNonBlocking(fd uintptr) bool {
	flags, err := unix.FcntlInt(fd, unix.F_GETFL, 0)
	return err == nil && flags&unix.O_NONBLOCK != 0
}

// writeSome writes as much of p as fits into the buffer of a non-blocking socket, and returns the
// number of bytes.
func writeSome(fd uintptr, p []byte) int {
	// A lasting error is reported later, by the blocking write of the rest.
	n, _ := syscall.Write(int(fd), p)
	return max(n, 0)
}
