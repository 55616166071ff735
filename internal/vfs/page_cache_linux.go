package vfs

import (
	"os"

	"golang.org/x/sys/unix"
)

// readAheadStep is the default readahead window of a device. Linux silently cuts each request down
// to the window.
const readAheadStep = 128 << 10

// ReadAhead asks the kernel to prefetch a file sequentially, for a caller that will read all of it
// in random order. It prefetches no more than half the size of the machine's memory. Beyond that,
// later parts of the file would evict earlier parts from the cache.
func ReadAhead(f *os.File) {
	var machine unix.Sysinfo_t
	info, err := f.Stat()
	if err != nil || unix.Sysinfo(&machine) != nil {
		return
	}
	end := min(info.Size(), int64(machine.Totalram)*int64(machine.Unit)/2)
	for at := int64(0); at < end; at += readAheadStep {
		if unix.Fadvise(int(f.Fd()), at, readAheadStep, unix.FADV_WILLNEED) != nil {
			return // ignore the error, because prefetching is optional
		}
	}
}

// Evict asks the kernel to drop a file's clean pages from the page cache. It does nothing for a
// file that is not the operating system's.
func Evict(file any) {
	if f, ok := file.(interface{ Fd() uintptr }); ok {
		// Ignore the error, because evicting is optional.
		_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
	}
}
