//go:build !linux

package vfs

import "os"

// readUncached reads through the page cache, which this package bypasses only on Linux.
func readUncached(f *os.File, b []byte, at int64) (int, error) { return f.ReadAt(b, at) }
