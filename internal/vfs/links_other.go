//go:build !unix && !windows

package vfs

// HasOtherNames reports whether an open file has another hard link. It always returns false here,
// because that information is not available on this operating system.
func HasOtherNames(File) bool { return false }
