package vfs

import (
	"os"
	"syscall"
)

// Sync calls fdatasync, which skips the modification time and so saves a journal write. Any failure means a
// broken disk; see Broken.
//
// The call holds its Go processor while it blocks. Avoiding that, with io_submit or by releasing the processor
// first, helps seven nodes in one process, but costs three nodes or a single client 8 to 17 % of their writes.
func (f osFile) Sync() error {
	for {
		err := syscall.Fdatasync(int(f.Fd()))
		if err != syscall.EINTR {
			return Broken(os.NewSyscallError("fdatasync", err))
		}
	}
}
