package vfs

import (
	"errors"
	"slices"
	"syscall"
)

// IsFull reports whether an operation failed because of a full disk or a quota. A failed fsync never counts; see
// Broken.
func IsFull(err error) bool {
	if err == nil {
		return false // every write asks, and errors.As allocates
	}
	var number syscall.Errno
	return errors.As(err, &number) && slices.Contains(fullErrors, number) && !IsBroken(err)
}
