package vfs

import (
	"os"
	"path/filepath"
)

// Absolute returns a path that names the same file after the working directory has changed. It
// returns an empty path unchanged, and also one that the process can reach only from its working
// directory.
func Absolute(path string) string {
	if path == "" || filepath.IsAbs(path) {
		return path
	}
	// filepath.Abs would resolve ".." against a symbolic link in $PWD, unlike the system.
	base, err := os.Getwd()
	if err == nil {
		base, err = filepath.EvalSymlinks(base)
	}
	if err != nil || filepath.VolumeName(path) != "" || os.IsPathSeparator(path[0]) { // as in C:data or \data
		return path
	}
	if _, err := os.Stat(base); err != nil {
		return path
	}
	return filepath.Join(base, path)
}
