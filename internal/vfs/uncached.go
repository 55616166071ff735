package vfs

import (
	"io"
	"os"
	"unsafe"
)

// This file reads what the disk has, which may differ from what the page cache has.

// Source returns a reader for the file with the given name. If the file can't be opened, the reads
// fail.
type Source func(name string) io.ReaderAt

const (
	// UncachedPiece is the most bytes that Uncached reads at a time.
	UncachedPiece = 256 << 10

	// directAlignment divides the address, offset and size of each read past the page cache.
	directAlignment = 4096
)

// Uncached reads the operating system's files past the page cache where the system allows that. It
// never empties the cache, which may have the last good copy. The zero value is ready for use by
// one goroutine.
type Uncached struct{ buf []byte }

// ReadPiece reads at least one byte into b, which must not be empty, or returns an error. The file
// is open only during the call, so a slow reader does not hold on to a removed file's space.
func (u *Uncached) ReadPiece(name string, b []byte, at int64) (int, error) {
	f, err := os.Open(name)
	if err != nil {
		return 0, err
	}
	defer f.Close() // nothing was written, so the error does not matter
	skip := int(at % directAlignment)
	size := (skip + min(len(b), UncachedPiece-skip) + directAlignment - 1) &^ (directAlignment - 1)
	n, err := readDirect(f, u.buffer()[:size], at-int64(skip))
	if err == ErrOnlyCached {
		n, err = f.ReadAt(u.buf[:size], at-int64(skip))
	}
	if n <= skip {
		return 0, err
	}
	return copy(b, u.buf[skip:n]), nil
}

// buffer returns UncachedPiece bytes of memory that suit a read past the page cache.
func (u *Uncached) buffer() []byte {
	if u.buf == nil {
		u.buf = make([]byte, UncachedPiece+directAlignment)
		u.buf = u.buf[-uintptr(unsafe.Pointer(&u.buf[0]))%directAlignment:][:UncachedPiece]
	}
	return u.buf
}

// ShowsDamage reports whether an error from verifying a file is about the file's content or its
// disk, and not about a circumstance such as too many open files.
func ShowsDamage(err error) bool { return err != nil && (!IsUnreadable(err) || IsBroken(err)) }
