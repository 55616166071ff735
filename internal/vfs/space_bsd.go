//go:build darwin || dragonfly || freebsd

package vfs

import "golang.org/x/sys/unix"

// SpaceOf returns the total and the available space of the file system that holds dir.
func SpaceOf(dir string) Space {
	var s unix.Statfs_t
	if unix.Statfs(dir, &s) != nil {
		return Space{}
	}
	space := spaceIn(uint64(s.Blocks), uint64(s.Bavail), uint64(s.Bsize))
	space.OutOfInodes = lacksInodes(dir, uint64(s.Files), uint64(max(s.Ffree, 0)))
	return space
}
