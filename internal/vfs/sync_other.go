//go:build !linux

package vfs

// Sync calls [os.File.Sync]. Any failure means a broken disk; see Broken.
func (f osFile) Sync() error { return Broken(f.File.Sync()) }
