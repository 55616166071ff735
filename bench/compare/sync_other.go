//go:build !linux

package main

import "os"

// syncFileSystem syncs only the directory itself, because syncfs(2) is specific to Linux.
func syncFileSystem(dir string) error {
	file, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer file.Close()
	return file.Sync()
}
