//go:build !linux

package vfs

import "os"

// Reload syncs a file that is about to be opened for writing. Nothing more is needed here: only
// Linux is known to keep serving pages that a failed fsync has not written.
func Reload(f *os.File) error { return osFile{f}.Sync() }
