//go:build darwin || dragonfly || freebsd

package vfs

import "golang.org/x/sys/unix"

// SpaceOf returns the total and the available space of the file system that holds dir.
func SpaceOf(dir string) Space {
	var s unix.Statfs_t
	if unix.Statfs(dir, &s) != nil {
		return Space{}
	}
	block := int64(s.Bsize)
	return Space{Total: int64(s.Blocks) * block, Free: max(int64(s.Bavail), 0) * block, OutOfInodes: s.Files > 0 && s.Ffree < neededInodes}
}
