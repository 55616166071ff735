package vfs

import (
	"os"
	"path/filepath"
	"runtime"
	"strings"
)

// Absolute returns a path that leads to the same file after the working directory has changed. It
// does not clean the path. It leaves a path alone that is empty, or that the process can reach only
// from its working directory.
func Absolute(path string) string {
	if path == "" || filepath.IsAbs(path) {
		return path
	}
	if runtime.GOOS == "windows" { // it knows forms such as C:data, and resolves ".." by name
		if absolute, err := filepath.Abs(path); err == nil {
			return absolute
		}
		return path
	}
	// Getwd may return a path with symbolic links, from $PWD. Those can change later, and give ".."
	// another meaning than it has for the system.
	base, err := os.Getwd()
	if err == nil {
		base, err = filepath.EvalSymlinks(base)
	}
	if err != nil {
		return path
	}
	return strings.TrimSuffix(base, "/") + "/" + path
}
