//go:build !unix

package vfs

// OnDifferentDevices reports whether two paths are known to be on different file systems. It always
// returns false here, because that information is not available on this operating system.
func OnDifferentDevices(a, b string) bool { return false }
