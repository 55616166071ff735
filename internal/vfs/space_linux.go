package vfs

import (
	"slices"

	"golang.org/x/sys/unix"
)

const zfsMagic = 0x2fc12fc1

var copyingSystems = []uint32{unix.BTRFS_SUPER_MAGIC, unix.BCACHEFS_SUPER_MAGIC, zfsMagic}

// SpaceOf returns the total and the available space of the file system that holds dir.
func SpaceOf(dir string) Space {
	var s unix.Statfs_t
	if unix.Statfs(dir, &s) != nil {
		return Space{}
	}
	space := spaceIn(s.Blocks, s.Bavail, uint64(s.Frsize))
	space.OutOfInodes = lacksInodes(dir, s.Files, s.Ffree)
	space.CopiesOnWrite = slices.Contains(copyingSystems, uint32(s.Type))
	return space
}
