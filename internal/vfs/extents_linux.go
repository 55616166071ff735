package vfs

import (
	"errors"
	"unsafe"

	"golang.org/x/sys/unix"
)

// This file deals with extents, the runs of blocks in which a file system stores a file.

// span is the part [from, to) of a file, in bytes.
type span struct{ from, to int64 }

// extentMap is struct fiemap of linux/fiemap.h, with room for the answer.
type extentMap struct {
	start, length       uint64
	_, mapped, count, _ uint32
	extents             [32]struct {
		logical, _, length uint64
		_                  [2]uint64
		flags              uint32
		_                  [3]uint32
	}
}

const (
	ioctlFiemap = 0xC020660B // FS_IOC_FIEMAP

	// extentUnwritten combines the flags FIEMAP_EXTENT_UNWRITTEN and FIEMAP_EXTENT_DELALLOC. If the
	// first write to an extent fails, the extent has one of these flags. The kernel version
	// determines which one.
	extentUnwritten = 0x800 | 0x4
)

// unwrittenIn returns the parts of a span that belong to an extent but have not been written to the
// disk yet. If the file system supports the query and the query fails, any part may be unwritten,
// so unwrittenIn returns the whole span.
func unwrittenIn(fd uintptr, s span) (unwritten []span) {
	for at := s.from; at < s.to; {
		m := extentMap{start: uint64(at), length: uint64(s.to - at)}
		m.count = uint32(len(m.extents))
		_, _, number := unix.Syscall(unix.SYS_IOCTL, fd, ioctlFiemap, uintptr(unsafe.Pointer(&m)))
		if errors.Is(number, errors.ErrUnsupported) || number == unix.ENOTTY {
			return nil
		}
		if number != 0 {
			return []span{s}
		}
		for _, e := range m.extents[:m.mapped] {
			at = min(int64(e.logical+e.length), s.to)
			if e.flags&extentUnwritten != 0 {
				unwritten = append(unwritten, span{max(int64(e.logical), s.from), at})
			}
		}
		if m.mapped < m.count {
			break
		}
	}
	return unwritten
}

// Fill implements [Filler]. ext4, xfs and tmpfs neither compress nor share blocks, so fallocate is
// enough there. btrfs can free only whole extents, so each piece must get its own extent if
// truncation is to free it. On btrfs, Fill achieves this by sending each piece to the disk before
// writing the next one.
func (f osFile) Fill(at, size, piece int64) error {
	var s unix.Statfs_t
	// If this fails, s.Type stays 0, and Fill uses the method for unknown file systems.
	_ = unix.Fstatfs(int(f.Fd()), &s)
	switch uint32(s.Type) {
	case unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.TMPFS_MAGIC:
		// On failure, fall back to writing, which reports any real error.
		if unix.Fallocate(int(f.Fd()), 0, at, size) == nil {
			return nil
		}
	case unix.BTRFS_SUPER_MAGIC:
		for end := at + size; at < end; at += size {
			size = min(end-at, piece-at%piece)
			if err := WriteNoise(f, at, size); err != nil {
				return err
			}
			// After a failure, several pieces may share an extent, which is harmless.
			_ = unix.SyncFileRange(int(f.Fd()), at, size, unix.SYNC_FILE_RANGE_WRITE)
		}
		return nil
	}
	return WriteNoise(f, at, size)
}
