package wal

import (
	"fmt"
	"os"
	"syscall"
)

// sharingViolation is ERROR_SHARING_VIOLATION: the file is open elsewhere.
const sharingViolation = syscall.Errno(32)

// lock takes an exclusive lock on a file by opening it for writing, shared only with readers. That
// excludes other processes and other callers in this process, but lets a program copy the
// directory. If the lock is already held, the error wraps errLocked.
func lock(name string, errLocked error) (unlock func() error, err error) {
	return openLocked(name, syscall.GENERIC_READ|syscall.GENERIC_WRITE, syscall.OPEN_ALWAYS, errLocked)
}

// lockShared takes a lock on an existing file, which only excludes that of lock.
func lockShared(name string, errLocked error) (unlock func() error, err error) {
	return openLocked(name, syscall.GENERIC_READ, syscall.OPEN_EXISTING, errLocked)
}

func openLocked(name string, access, creation uint32, errLocked error) (unlock func() error, err error) {
	path, err := syscall.UTF16PtrFromString(name)
	if err != nil {
		return nil, err
	}
	h, err := syscall.CreateFile(path, access, syscall.FILE_SHARE_READ, nil, creation, syscall.FILE_ATTRIBUTE_NORMAL, 0)
	if err == sharingViolation {
		return nil, fmt.Errorf("%w: %s", errLocked, name)
	}
	if err != nil {
		return nil, &os.PathError{Op: "lock", Path: name, Err: err}
	}
	return func() error { return syscall.CloseHandle(h) }, nil
}
