package vfs

import (
	"errors"
	"io"
	"os"
)

// readUncached reads with O_DIRECT, or through the cache if the file system refuses that.
func readUncached(f *os.File, b []byte, at int64) (int, error) {
	n, err := directFile{f}.readAt(b, at)
	if isUnsupported(err) {
		rest, err := f.ReadAt(b[n:], at+int64(n))
		return n + rest, err
	}
	if errors.Is(err, io.EOF) {
		return n, io.EOF // readers compare the error with ==
	}
	return n, err
}
