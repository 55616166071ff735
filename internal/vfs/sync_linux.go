package vfs

import (
	"os"
	"syscall"
)

// Sync calls fdatasync, which skips the modification time and so saves a journal write. Any failure means a
// broken disk; see Broken.
func (f osFile) Sync() error {
	for {
		err := syscall.Fdatasync(int(f.Fd()))
		if err != syscall.EINTR {
			return Broken(os.NewSyscallError("fdatasync", err))
		}
	}
}
