//go:build !linux

package crashtest

import (
	"errors"
	"syscall"
)

func failFlushes(syscall.Errno) error { return errors.ErrUnsupported }
