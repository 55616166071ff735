package main

import (
	"os"

	"golang.org/x/sys/unix"
)

// syncFileSystem writes out the dirty data of the file system that holds dir. sync(2) would wait
// for every mount of the machine, and never return if one of them is stuck.
func syncFileSystem(dir string) error {
	file, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer file.Close()
	return os.NewSyscallError("syncfs", unix.Syncfs(int(file.Fd())))
}
