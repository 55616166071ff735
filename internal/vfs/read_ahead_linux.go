package vfs

import (
	"os"

	"golang.org/x/sys/unix"
)

// ReadAhead asks the kernel to prefetch a file sequentially, for a caller that will read all of it in random
// order.
func ReadAhead(f *os.File) {
	_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_WILLNEED) // only a hint
}
