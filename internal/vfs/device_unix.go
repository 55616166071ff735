//go:build unix

package vfs

import "syscall"

// OnDifferentDevices reports whether two paths are known to be on different file systems.
func OnDifferentDevices(a, b string) bool {
	var x, y syscall.Stat_t
	return syscall.Stat(a, &x) == nil && syscall.Stat(b, &y) == nil && x.Dev != y.Dev
}
