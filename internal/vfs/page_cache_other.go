//go:build !linux

package vfs

import "os"

// Prefetcher does nothing: prefetching is left to the operating system.
type Prefetcher struct{}

// NewPrefetcher returns a Prefetcher for a file.
func NewPrefetcher(*os.File) *Prefetcher { return new(Prefetcher) }

// Request returns false, which means that requests are useless.
func (*Prefetcher) Request(_, _ int64) bool { return false }

// Evict does nothing: the page cache is left to the operating system.
func Evict(any, int64) {}
