package vfs

import (
	"os"
	"syscall"
)

// Sync calls fdatasync, which skips the modification time and so saves a journal write. Any failure
// means a broken disk; see Broken.
//
// While fdatasync blocks, the goroutine keeps its Go scheduler processor (P), so no other goroutine
// can use that P. The alternatives are to use io_submit or to release the P first. They are faster
// with seven nodes in one process, but lower write throughput by 8 to 17 % with three nodes or a
// single client.
func (f osFile) Sync() error {
	for {
		err := syscall.Fdatasync(int(f.Fd()))
		if err != syscall.EINTR {
			return Broken(os.NewSyscallError("fdatasync", err))
		}
	}
}
