package vfs

import (
	"bytes"
	"errors"
	"io"
	"os"
)

// This file compares a file on the disk with its copy in the page cache.

var (
	// ErrCacheDiffers means that the disk has other bytes than the page cache.
	ErrCacheDiffers = errors.New("the disk has other bytes than the page cache")

	// ErrOnlyCached means that the system offers no reads past the page cache for a file.
	ErrOnlyCached = errors.New("the system can't read past the page cache")
)

// CompareWithDisk returns nil if the disk has the bytes that ordinary reads of a file return, so
// that their verification holds after a reboot too. It leaves the page cache intact, which may have
// the last good copy. Another process may write to the file meanwhile.
func (u *Uncached) CompareWithDisk(name string) error {
	f, err := os.Open(name)
	if err != nil {
		return err
	}
	defer f.Close() // nothing was written, so the error does not matter
	ReadAhead(f)    // the cache then fills while the reads from the disk wait
	return compareReads(f.ReadAt, func(b []byte, at int64) (int, error) { return readDirect(f, b, at) }, u.buffer())
}

// ReadAhead starts to prefetch a whole file, within the limit of a [Prefetcher].
func ReadAhead(f *os.File) {
	if info, err := f.Stat(); err == nil {
		NewPrefetcher(f).Request(0, info.Size())
	}
}

// compareReads compares two views of a file, piece by piece. buf is for the reads from the disk.
func compareReads(fromCache, fromDisk func([]byte, int64) (int, error), buf []byte) error {
	// A write between two reads makes them differ. So a difference counts only if it recurs several
	// times while the cached bytes stay the same.
	const confirmations = 3
	cached, earlier := make([]byte, len(buf)), make([]byte, 0, len(buf))
	for at, seen := int64(0), 0; ; {
		n, err := fromCache(cached, at)
		if err != nil && err != io.EOF {
			return err
		}
		stored, err := fromDisk(buf, at)
		if err != nil && err != io.EOF {
			return err
		}
		isEqual := bytes.Equal(cached[:n], buf[:min(n, stored)])
		switch {
		case !isEqual && seen == 0:
			earlier, seen = append(earlier[:0], cached[:n]...), 1
		case !isEqual && bytes.Equal(cached[:n], earlier):
			if seen++; seen > confirmations {
				return ErrCacheDiffers
			}
		case n < len(buf):
			return nil
		default: // the piece is equal, or is being written
			at, seen = at+int64(n), 0
		}
	}
}
