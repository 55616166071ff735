package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"
)

// disk is where a node keeps its data: a directory, or a small file system of its
// own, which can be filled.
type disk struct {
	// dir is the data directory; with a tmpfs, the directory that gets a copy of the data after a
	// failed run.
	dir string

	tmpfs *os.File // nil for a directory
}

const (
	// tmpfsSize is enough for a small log and its snapshots.
	tmpfsSize = "24m"
	// firstExtraFile is the descriptor of the first of exec.Cmd.ExtraFiles.
	firstExtraFile = 3
)

// newTmpfs creates a file system without a mount point. Nodes reach the file system through an
// inherited descriptor, and it vanishes when the last such descriptor is closed. newTmpfs fails if
// the process lacks permission to mount. Use mayLack to recognize that error.
func newTmpfs(dir string) (disk, error) {
	config, err := unix.Fsopen("tmpfs", unix.FSOPEN_CLOEXEC)
	if err != nil {
		return disk{}, fmt.Errorf("tmpfs: %w", err)
	}
	defer unix.Close(config)
	if err := errors.Join(unix.FsconfigSetString(config, "size", tmpfsSize), unix.FsconfigCreate(config)); err != nil {
		return disk{}, fmt.Errorf("tmpfs: %w", err)
	}
	mount, err := unix.Fsmount(config, unix.FSMOUNT_CLOEXEC, 0)
	if err != nil {
		return disk{}, fmt.Errorf("tmpfs: %w", err)
	}
	return disk{dir: dir, tmpfs: os.NewFile(uintptr(mount), "tmpfs")}, nil
}

// mayLack reports whether an error of newTmpfs means that this system does not permit or
// support such a mount.
func mayLack(err error) bool {
	return errors.Is(err, fs.ErrPermission) || errors.Is(err, errors.ErrUnsupported)
}

// files returns the file descriptors that the node's process must inherit.
func (d disk) files() []*os.File {
	if d.tmpfs == nil {
		return nil
	}
	return []*os.File{d.tmpfs}
}

// data returns the path of the data directory, as the node's process sees it.
func (d disk) data() string {
	if d.tmpfs == nil {
		return d.dir
	}
	return fmt.Sprintf("/proc/self/fd/%d/data", firstExtraFile)
}

// root returns the path of the tmpfs, as the driver's process sees it.
func (d disk) root() string { return fmt.Sprintf("/proc/self/fd/%d", d.tmpfs.Fd()) }

// save copies the data on a tmpfs into dir, because the tmpfs vanishes when the driver exits.
func (d disk) save() error {
	if d.tmpfs == nil {
		return nil
	}
	return os.CopyFS(d.dir, os.DirFS(filepath.Join(d.root(), "data")))
}

func (d disk) close() {
	if d.tmpfs != nil {
		d.tmpfs.Close()
	}
}

// fill writes a file that takes all remaining space.
func (d disk) fill() error {
	f, err := os.OpenFile(d.filler(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer f.Close()
	for err == nil {
		_, err = f.Write(make([]byte, 64<<10))
	}
	if !errors.Is(err, syscall.ENOSPC) {
		return err
	}
	return nil
}

// empty deletes the file that fill has written.
func (d disk) empty() error { return os.Remove(d.filler()) }

func (d disk) filler() string { return filepath.Join(d.root(), "filler") }

// limitFileSize makes the writes of process pid fail with EFBIG beyond the first limit bytes
// of a file. Such writes also raise SIGXFSZ, which Go programs ignore.
func limitFileSize(pid int, limit uint64) error {
	var r unix.Rlimit
	if err := unix.Prlimit(pid, unix.RLIMIT_FSIZE, nil, &r); err != nil {
		return err
	}
	r.Cur = min(limit, r.Max)
	return unix.Prlimit(pid, unix.RLIMIT_FSIZE, &r, nil)
}

// noLimit is the argument to limitFileSize that removes the limit.
const noLimit uint64 = unix.RLIM_INFINITY
