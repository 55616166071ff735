package vfs

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"
	"syscall"
)

// This file distinguishes a file that can't be read from a file that is damaged or missing.

// IsUnreadable reports whether the operating system has refused or failed a read, for example
// because of a missing permission, too many open files or an I/O error. Such an error says nothing
// about the data, so the caller must call the data neither damaged nor lost.
func IsUnreadable(err error) bool {
	number, ok := errors.AsType[syscall.Errno](err)
	if !ok {
		return errors.Is(err, fs.ErrPermission)
	}
	return !errors.Is(number, fs.ErrNotExist) && !slices.Contains(contentErrors, number)
}

// contentErrors are the errnos that do show damage: a file and a directory have changed places, or
// an offset that was read from a file is impossible.
var contentErrors = []syscall.Errno{syscall.ENOTDIR, syscall.EISDIR, syscall.EINVAL, syscall.EOVERFLOW}

// UnreadableAdvice tells the operator what to do about an error for which [IsUnreadable] is true.
func UnreadableAdvice(err error) string {
	const keep = "the data may be intact, so keep the files, "
	switch {
	case errors.Is(err, fs.ErrPermission):
		return keep + "and correct their owner or their permissions"
	case errors.Is(err, syscall.EMFILE), errors.Is(err, syscall.ENFILE):
		return keep + "and raise the limit on open files"
	case IsBroken(err):
		return keep + "and check the disk; if the error persists, copy them to a sound disk, with ddrescue if necessary, and use the copy"
	}
	return keep + "correct the cause, and try again"
}

// WithUnreadableAdvice appends UnreadableAdvice to an error for which [IsUnreadable] is true,
// unless the library or a store of any release has done so. It returns any other error unchanged.
func WithUnreadableAdvice(err error) error {
	if IsUnreadable(err) && !strings.Contains(err.Error(), UnreadableAdvice(err)) {
		return fmt.Errorf("%w; %s", err, UnreadableAdvice(err))
	}
	return err
}
