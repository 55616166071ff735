//go:build !linux

package main

import "os"

// datasync waits until what was written to file is on its disk.
func datasync(file *os.File) error { return file.Sync() }

// syncFileSystem syncs only the directory itself, because syncfs(2) is specific to Linux.
func syncFileSystem(dir string) error {
	file, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer file.Close()
	return file.Sync()
}
