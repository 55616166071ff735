//go:build !unix

package vfs

// OnDifferentDevices reports whether two paths are known to be on different file systems, which this operating
// system does not tell.
func OnDifferentDevices(a, b string) bool { return false }
