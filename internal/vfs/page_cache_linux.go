package vfs

import (
	"os"

	"golang.org/x/sys/unix"
)

// readAheadStep is the default readahead window of a device. Linux silently cuts each request down
// to the window.
const readAheadStep = 128 << 10

// Prefetcher asks the kernel to prefetch parts of a file, for a caller that will read them in random
// order. It prefetches no more than half the size of the machine's memory. Beyond that, later parts
// of the file would evict earlier parts from the cache.
type Prefetcher struct {
	f    *os.File
	left int64 // the bytes that may still be prefetched
}

// NewPrefetcher returns a Prefetcher for a file.
func NewPrefetcher(f *os.File) *Prefetcher {
	var machine unix.Sysinfo_t
	_ = unix.Sysinfo(&machine) // after a failure the size is 0, and nothing is prefetched
	return &Prefetcher{f, int64(machine.Totalram) * int64(machine.Unit) / 2}
}

// Request starts to prefetch size bytes at an offset. It returns false once further requests are
// useless.
func (r *Prefetcher) Request(at, size int64) bool {
	for end := at + size; at < end && r.left > 0; at += readAheadStep {
		step := min(readAheadStep, end-at)
		r.left -= step
		if unix.Fadvise(int(r.f.Fd()), at, step, unix.FADV_WILLNEED) != nil {
			r.left = 0 // the error is not reported, because prefetching is optional
		}
	}
	return r.left > 0
}

// Evict asks the kernel to drop the clean pages among a file's first size bytes from the page
// cache. It does nothing for a file that is not the operating system's.
func Evict(file any, size int64) {
	if f, ok := file.(interface{ Fd() uintptr }); ok && size > 0 {
		// Ignore the error, because evicting is optional.
		_ = unix.Fadvise(int(f.Fd()), 0, size, unix.FADV_DONTNEED)
	}
}
