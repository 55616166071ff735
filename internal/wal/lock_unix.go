//go:build darwin || dragonfly || freebsd || linux || netbsd || openbsd

package wal

import (
	"fmt"
	"os"
	"syscall"

	"github.com/hashicorp/raft/internal/vfs"
)

// lock takes an exclusive lock on a file, which excludes other processes and other callers in this
// process. If the lock is already held, the error wraps errLocked.
func lock(name string, errLocked error) (unlock func() error, err error) {
	return openLocked(name, os.O_RDWR|os.O_CREATE, syscall.LOCK_EX, errLocked)
}

// lockShared takes a lock on an existing file, which only excludes that of lock.
func lockShared(name string, errLocked error) (unlock func() error, err error) {
	return openLocked(name, os.O_RDONLY, syscall.LOCK_SH, errLocked)
}

func openLocked(name string, flag, how int, errLocked error) (unlock func() error, err error) {
	f, err := os.OpenFile(name, flag, 0o600)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(f.Fd()), how|syscall.LOCK_NB); err != nil {
		_ = f.Close() // the first error is the one to report
		if err == syscall.EWOULDBLOCK {
			return nil, fmt.Errorf("%w: %s", errLocked, name)
		}
		return nil, fmt.Errorf("locking %s: %w", name, err)
	}
	return func() error { return vfs.UnlockAndClose(f) }, nil
}
