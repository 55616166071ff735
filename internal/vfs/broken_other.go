//go:build !linux && !windows

package vfs

import "syscall"

// deviceErrors are the errnos of BSD systems, including macOS, for a missing device or a read-only
// file system.
var deviceErrors = []syscall.Errno{syscall.ENXIO, syscall.ENODEV, syscall.EROFS}
