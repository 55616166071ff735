//go:build !linux

package vfs

import "os"

// ReadAhead does nothing: prefetching is left to the operating system.
type ReadAhead struct{}

// NewReadAhead returns a ReadAhead for a file.
func NewReadAhead(*os.File) *ReadAhead { return new(ReadAhead) }

// Request returns false, which means that requests are useless.
func (*ReadAhead) Request(_, _ int64) bool { return false }

// Evict does nothing: the page cache is left to the operating system.
func Evict(any) {}
