//go:build unix

package vfs

import "syscall"

// HasOtherNames reports whether an open file has another hard link, as after cp -al. A change of
// such a file would also change the copy. It returns true if the system fails to tell.
func HasOtherNames(f File) bool {
	info, err := f.Stat()
	if err != nil {
		return true
	}
	stat, ok := info.Sys().(*syscall.Stat_t)
	return ok && stat.Nlink > 1
}
