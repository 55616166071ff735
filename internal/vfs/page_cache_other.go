//go:build !linux

package vfs

import "os"

// ReadAhead does nothing: prefetching is left to the operating system.
func ReadAhead(*os.File) {}

// Evict does nothing: the page cache is left to the operating system.
func Evict(any) {}
