//go:build !linux

package vfs

import "os"

// readDirect fails, because this package bypasses the page cache only on Linux.
func readDirect(*os.File, []byte, int64) (int, error) { return 0, ErrOnlyCached }
