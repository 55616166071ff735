package vfs

import (
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// shrinkStep is how many bytes of a large file are freed at a time.
	shrinkStep = 16 << 20

	// shrinkTime bounds the time of all steps. The rest of the file is then freed at once. Other
	// users of the snapshot store wait meanwhile, and so does a Shutdown, which gives up after two
	// seconds.
	shrinkTime = 500 * time.Millisecond
)

// RemoveInSteps removes a large file, and frees its blocks a few at a time. A file system that
// discards freed blocks otherwise holds up the syncs of other files for as long as the whole file
// takes. A file that is still open elsewhere, or has another hard link, keeps its contents.
//
// RemoveInSteps works only on ext4, xfs and btrfs, leaves a small file alone, and stops at an
// error. So the caller must still remove the file, if that exists.
func RemoveInSteps(fsys FS, name string) {
	if _, isReal := fsys.(OS); !isReal {
		return
	}
	f, err := os.OpenFile(name, os.O_WRONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
	if err != nil {
		return
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil || info.Size() <= shrinkStep || !leaseSeesAllUsers(f) {
		return
	}
	if os.Remove(name) != nil || !isLastReference(f) {
		return
	}
	end := time.Now().Add(shrinkTime)
	for size := info.Size() - shrinkStep; size > 0 && time.Now().Before(end); size -= shrinkStep {
		began := time.Now()
		if f.Truncate(size) != nil || f.Sync() != nil {
			return
		}
		// The log gets the disk for as long as the step has taken.
		time.Sleep(min(time.Since(began), time.Until(end)))
	}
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
