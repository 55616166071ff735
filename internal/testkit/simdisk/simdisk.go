// Package simdisk simulates the file system of a host of package raftgroups, for fault injection. A
// [Disk] keeps its files in memory, and can hang, fail and fill up. It is one process's view of
// those files: a test simulates a crash by detaching it, after which nothing more reaches them.
// [Sparse] is a simpler file system for tests that write gigabytes.
//
// The package is separate from simhost, which imports raftgroups, so that the tests inside
// raftgroups can import it.
package simdisk

import (
	"path/filepath"
	"sync/atomic"

	"github.com/hashicorp/raft/internal/layout"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/vfs"
)

// Dir is the data directory of every simulated host.
var Dir = filepath.FromSlash("/data")

// Options are the properties and faults of a Disk. Each may be left out.
type Options struct {
	// Before is called before each operation, and its error fails the operation. It runs under the
	// disk's lock, so it must not wait.
	Before func(op, name string) error

	// BeforeSync is called before each sync of a file, and its error fails the sync. It may wait.
	BeforeSync func(name string) error

	Space       func() vfs.Space // measures the disk
	SegmentSize int64            // the size of a file of the shared log
}

// DelayLog returns a BeforeSync that calls wait for the files of the shared log. Delaying a sync of
// the snapshot store could deadlock: that store holds a lock while it syncs, and virtual time
// stands still while another goroutine waits for the lock.
func DelayLog(wait func()) func(name string) error {
	return func(name string) error {
		if filepath.Dir(name) == layout.SharedLog(Dir) {
			wait()
		}
		return nil
	}
}

// Disk is a file system in memory that can hang, fail and fill up.
type Disk struct {
	*crashtest.Disk
	opts       Options
	isDetached atomic.Bool
}

// New attaches files to a process, and replaces their Before hook.
func New(files *crashtest.Disk, opts Options) *Disk {
	d := &Disk{Disk: files, opts: opts}
	files.Before = d.before
	return d
}

func (d *Disk) before(op, name string) (err error) {
	if d.opts.Before != nil {
		err = d.opts.Before(op, name) // may detach the disk
	}
	if d.IsDetached() {
		return crashtest.ErrCrashed
	}
	return err
}

// Detach lets nothing more reach the files, as after the end of the process. It reports whether the
// disk was still attached.
func (d *Disk) Detach() bool { return !d.isDetached.Swap(true) }

// IsDetached reports whether Detach has been called.
func (d *Disk) IsDetached() bool { return d.isDetached.Load() }

// FS returns the file system on which to open the host.
func (d *Disk) FS() vfs.FS {
	files := hostFS{d.Disk, &d.opts}
	if d.opts.SegmentSize > 0 {
		return segmentedFS{files}
	}
	return files
}

// hostFS applies the Options. A host calls Space if its file system has that method.
type hostFS struct {
	*crashtest.Disk
	opts *Options
}

func (h hostFS) Space() vfs.Space {
	if h.opts.Space == nil {
		return vfs.Space{}
	}
	return h.opts.Space()
}

func (h hostFS) Create(name string) (vfs.File, error) { return h.hook(name, h.Disk.Create) }

func (h hostFS) OpenReadWrite(name string) (vfs.File, error) {
	return h.hook(name, h.Disk.OpenReadWrite)
}

func (h hostFS) hook(name string, open func(string) (vfs.File, error)) (vfs.File, error) {
	f, err := open(name)
	if err != nil || h.opts.BeforeSync == nil {
		return f, err
	}
	return hookedFile{f, name, h.opts.BeforeSync}, nil
}

// segmentedFS keeps the host from choosing the size of its log's files.
type segmentedFS struct{ hostFS }

func (s segmentedFS) SegmentSize() int64 { return s.opts.SegmentSize }

type hookedFile struct {
	vfs.File
	name       string
	beforeSync func(name string) error
}

func (f hookedFile) Sync() error {
	if err := f.beforeSync(f.name); err != nil {
		return err
	}
	return f.File.Sync()
}
