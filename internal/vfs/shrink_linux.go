package vfs

import (
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// unlinkAlone removes a large file, and returns it open for writing, with its size. It returns nil
// if the file is small, or anyone else may still use it.
func unlinkAlone(name string) (*os.File, int64) {
	f, err := os.OpenFile(name, os.O_WRONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
	if err != nil {
		return nil, 0
	}
	info, err := f.Stat()
	if err != nil || info.Size() <= shrinkStep || !leaseSeesAllUsers(f) || os.Remove(name) != nil || !isLastReference(f) {
		_ = f.Close() // nothing was written
		return nil, 0
	}
	return f, info.Size()
}

// freeBeside returns the free bytes of a file's file system, or 0 if they are unknown.
func freeBeside(f *os.File) int64 {
	var s unix.Statfs_t
	_ = unix.Fstatfs(int(f.Fd()), &s)
	return int64(s.Bavail) * int64(s.Bsize)
}

// leaseSeesAllUsers reports whether f is on a file system on which a lease is known to notice every
// other user of a file. With overlayfs, FUSE or a network file system, someone may have opened the
// same data in the layer below, or on another machine.
func leaseSeesAllUsers(f *os.File) bool {
	var s unix.Statfs_t
	if unix.Fstatfs(int(f.Fd()), &s) != nil {
		return false
	}
	switch uint32(s.Type) {
	case unix.EXT4_SUPER_MAGIC, unix.XFS_SUPER_MAGIC, unix.BTRFS_SUPER_MAGIC:
		return true
	default:
		return false
	}
}

// isLastReference reports whether a file has no name, and no other descriptor or mapping in any
// process. Linux grants a write lease only for a file that is not open elsewhere.
func isLastReference(f *os.File) bool {
	var stat unix.Stat_t
	if unix.Fstat(int(f.Fd()), &stat) != nil || stat.Nlink > 0 {
		return false
	}
	if _, err := unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_WRLCK); err != nil {
		return false
	}
	_, err := unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_UNLCK)
	return err == nil
}
