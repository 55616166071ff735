package vfs

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"slices"
	"syscall"
)

// This file distinguishes a broken disk, whose content is unknown, from a full disk, which is a
// temporary and harmless condition.

// Broken marks err as a disk failure by wrapping it together with syscall.EIO, which makes a node
// stop. Use Broken for every failed fsync, whatever the errno. Even ENOSPC from an fsync means that
// the device has lost data that it had accepted.
func Broken(err error) error {
	if err == nil || errors.Is(err, syscall.EIO) {
		return err
	}
	return fmt.Errorf("%w: %w", err, syscall.EIO)
}

// IsBroken reports whether a store's error means that the store's disk is broken: the error wraps
// syscall.EIO, comes from [os.File.Sync], or wraps one of the deviceErrors. A network error does
// not count even if its errno is among the deviceErrors, because some stores are remote.
func IsBroken(err error) bool {
	if err == nil || errors.Is(err, syscall.EIO) {
		return err != nil
	}
	number, ok := errors.AsType[syscall.Errno](err)
	if !ok || errors.As(err, new(*net.OpError)) {
		return false
	}
	var file *fs.PathError
	return slices.Contains(deviceErrors, number) || errors.As(err, &file) && file.Op == "sync" && !isUnsupported(err)
}

// isUnsupported reports whether an operation failed because the file system does not offer it for
// that kind of file. An fsync that fails in this way has lost no data.
func isUnsupported(err error) bool {
	return errors.Is(err, errors.ErrUnsupported) || errors.Is(err, syscall.EINVAL)
}
