//go:build !(darwin || dragonfly || freebsd || linux || netbsd || openbsd)

package vfs

import "os"

// UnlockAndClose closes f. On this system no child process shares the locks of a file.
func UnlockAndClose(f *os.File) error { return f.Close() }

// ShareLock returns a function that does nothing, since closing a file releases its locks.
func ShareLock(*os.File) (unlock func() error, err error) { return func() error { return nil }, nil }
