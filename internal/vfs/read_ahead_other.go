//go:build !linux

package vfs

import "os"

// ReadAhead does nothing: prefetching is left to the operating system.
func ReadAhead(*os.File) {}
