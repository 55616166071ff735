//go:build unix

package child

import (
	"testing"

	"golang.org/x/sys/unix"
)

// Inherit does what a child process does between its fork and its exec: it holds a copy of each
// open file and socket of this process. The copies last until the test ends, so the test must not
// be a parallel one.
func Inherit(t testing.TB) {
	t.Helper()
	var open []int
	for fd := range 4096 {
		if _, err := unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0); err == nil {
			open = append(open, fd)
		}
	}
	for _, fd := range open {
		// A descriptor that has been closed meanwhile needs no copy.
		if copied, err := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0); err == nil {
			t.Cleanup(func() { _ = unix.Close(copied) })
		}
	}
}
