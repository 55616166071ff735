package disks

import (
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"
)

const loopControl = "/dev/loop-control"

// maxFUSERequest is the size in bytes of the largest request that FUSE does not split.
const maxFUSERequest = 1 << 20

// maxRequest limits the size of disk requests so that FUSE never splits one, even if each sector is
// in a different memory page. FUSE splits a request that touches more pages than fit into
// maxFUSERequest. If only a later part of a split write failed, the loop device would report the
// short write as a success, which no real disk does.
var maxRequest = maxFUSERequest / os.Getpagesize() * sector

// mount mounts, at dir, the file system that is stored in file. It uses a new loop device, which
// the kernel detaches when the file system is unmounted.
func mount(file, dir, system string) error {
	loop, err := attach(file)
	if err != nil {
		return fmt.Errorf("attaching %s to a loop device: %w", file, err)
	}
	defer loop.Close()
	limit := filepath.Join("/sys/block", filepath.Base(loop.Name()), "queue/max_sectors_kb")
	if err := os.WriteFile(limit, fmt.Append(nil, maxRequest>>10), 0); err != nil {
		return err
	}
	return os.NewSyscallError("mount", unix.Mount(loop.Name(), dir, system, 0, ""))
}

// attach returns a loop device for a file. The device is detached when it is neither open nor
// mounted.
func attach(file string) (*os.File, error) {
	backing, err := unix.Open(file, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	defer unix.Close(backing)
	control, err := os.Open(loopControl)
	if err != nil {
		return nil, err
	}
	defer control.Close()
	config := unix.LoopConfig{Fd: uint32(backing), Info: unix.LoopInfo64{Flags: unix.LO_FLAGS_AUTOCLEAR}}
	for {
		number, err := unix.IoctlRetInt(int(control.Fd()), unix.LOOP_CTL_GET_FREE)
		if err != nil {
			return nil, err
		}
		loop, err := os.OpenFile(fmt.Sprint("/dev/loop", number), os.O_RDWR, 0)
		if err != nil {
			return nil, err
		}
		if err = unix.IoctlLoopConfigure(int(loop.Fd()), &config); err == nil {
			return loop, nil
		}
		loop.Close()
		if err != unix.EBUSY { // EBUSY: another process took the device first
			return nil, err
		}
	}
}

// unmount waits until a file system is no longer in use, and unmounts it. The kernel may hold the
// files of a process for a moment after the process has exited. A lazy unmount would not work here,
// because it returns while the file system is still active.
func unmount(dir string) error {
	for retry := time.Tick(10 * time.Millisecond); ; <-retry {
		if err := unix.Unmount(dir, 0); err != unix.EBUSY && err != unix.EINTR {
			return os.NewSyscallError("unmount", err)
		}
	}
}
