package vfs

import (
	"errors"
	"io"
	"os"
)

// readDirect reads with O_DIRECT, and returns ErrOnlyCached if the file system refuses that.
func readDirect(f *os.File, b []byte, at int64) (int, error) {
	n, err := directFile{f}.readAt(b, at)
	switch {
	case errors.Is(err, io.EOF), isUnsupported(err) && n%directAlignment != 0:
		// Some file systems refuse the unaligned read that follows the file's last bytes.
		return n, io.EOF // readers compare the error with ==
	case isUnsupported(err):
		return n, ErrOnlyCached
	}
	return n, err
}
