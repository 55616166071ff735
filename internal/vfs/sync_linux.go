package vfs

import (
	"os"
	"syscall"
)

// Sync calls fdatasync, which skips the modification time and so saves a journal write. Any failure means a
// broken disk; see Broken.
//
// While the call blocks, it keeps its Go scheduler processor (P) from running other goroutines. Using io_submit, or
// releasing the P first, is faster with seven nodes in one process, but lowers write throughput by 8 to 17 % with three
// nodes or a single client.
func (f osFile) Sync() error {
	for {
		err := syscall.Fdatasync(int(f.Fd()))
		if err != syscall.EINTR {
			return Broken(os.NewSyscallError("fdatasync", err))
		}
	}
}
