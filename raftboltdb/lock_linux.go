package raftboltdb

import (
	"errors"
	"os"
	"syscall"
	"time"

	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

// lockRetry is the interval between attempts to lock a file.
const lockRetry = 50 * time.Millisecond

// lock takes the same flock that bbolt takes later on the same descriptor. The returned unlock does
// nothing: closing the file releases the lock.
func lock(f *os.File, o *bbolt.Options) (unlock func() error, err error) {
	how := syscall.LOCK_EX
	if o.ReadOnly {
		how = syscall.LOCK_SH
	}
	for start := time.Now(); ; time.Sleep(lockRetry) {
		err := syscall.Flock(int(f.Fd()), how|syscall.LOCK_NB)
		switch {
		case err == nil:
			return func() error { return nil }, nil
		case !errors.Is(err, syscall.EWOULDBLOCK):
			return nil, os.NewSyscallError("flock", err)
		case time.Since(start) > o.Timeout-lockRetry:
			return nil, bolterrors.ErrTimeout
		}
	}
}
