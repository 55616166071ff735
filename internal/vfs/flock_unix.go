//go:build darwin || dragonfly || freebsd || linux || netbsd || openbsd

package vfs

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// UnlockAndClose releases the flock that f may hold, and closes f. Closing alone is not enough: the
// lock lasts until all copies of the descriptor are closed, and a child process has such a copy
// from its fork until its exec.
func UnlockAndClose(f *os.File) error {
	return errors.Join(os.NewSyscallError("flock", unix.Flock(int(f.Fd()), unix.LOCK_UN)), f.Close())
}

// ShareLock returns a function that releases f's flock even after f has been closed. It is for a
// file that other code locks and closes. The lock lasts until unlock is called.
func ShareLock(f *os.File) (unlock func() error, err error) {
	fd, err := unix.FcntlInt(f.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return nil, &os.PathError{Op: "dup", Path: f.Name(), Err: err}
	}
	shared := os.NewFile(uintptr(fd), f.Name())
	return func() error { return UnlockAndClose(shared) }, nil
}
