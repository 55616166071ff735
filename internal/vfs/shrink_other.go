//go:build !linux

package vfs

// RemoveInSteps does nothing here, because only Linux tells whether a file is open elsewhere.
func RemoveInSteps(FS, string) {}
