package sweep_test

import (
	"fmt"
	"io/fs"
	"path"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/vfs"
)

// This file finds the places that call the file system, and lets them fail.

// site is a system call together with the place that makes it.
type site struct {
	method  string // of vfs.FS or vfs.File
	call    string // one of the system calls of that method; see crashtest.Disk.Before
	callers string // the innermost lines of the library on the stack
}

func (s site) String() string { return s.method + ":" + s.call + "@" + s.callers }

// siteOf returns the site of a system call that the current goroutine is making.
func siteOf(call string) site {
	var stack [48]uintptr
	frames := runtime.CallersFrames(stack[:runtime.Callers(2, stack[:])])
	s := site{call: call}
	var lines []string
	for hasMore := true; hasMore && len(lines) < *depth; {
		var f runtime.Frame
		f, hasMore = frames.Next()
		switch {
		case !strings.HasPrefix(f.Function, "github.com/hashicorp/raft"):
		case !strings.Contains(f.Function, "/testkit/") && !strings.HasSuffix(f.File, "_test.go"):
			lines = append(lines, fmt.Sprintf("%s:%d", path.Base(f.File), f.Line))
		case len(lines) == 0:
			s.method = path.Ext(f.Function)[1:]
		}
	}
	s.callers = strings.Join(lines, ",")
	return s
}

// extent says which calls a fault fails after the first.
type extent string

const (
	once     extent = "once"
	lasting  extent = "lasting"  // those of the same site, for faultTime
	shortage extent = "shortage" // all that need what is lacking, for faultTime
)

const faultTime = 20 * time.Second

// needs has the system calls that a shortage of descriptors or of space fails.
var needs = map[syscall.Errno][]string{
	syscall.EMFILE: {"open", "create", "readdir", "opendir"},
	syscall.ENOSPC: {"create", "mkdir", "rename", "write"},
}

var errnoNames = map[syscall.Errno]string{syscall.EMFILE: "EMFILE", syscall.ENOSPC: "ENOSPC", syscall.EIO: "EIO"}

// fault begins at the first call of its site in a step of the workload, or in a later one.
type fault struct {
	site
	errno  syscall.Errno
	extent extent
	step   int
}

func (f fault) String() string { return fmt.Sprintf("%v/%s/%s", f.site, errnoNames[f.errno], f.extent) }

// injector decides on each system call of one server. Without a fault it collects the sites.
type injector struct {
	fault *fault

	mu      sync.Mutex
	step    int
	seen    map[site][]int // the steps in which each site was called
	beganAt time.Time      // zero until the fault has failed a call
	isOff   bool
}

func (in *injector) before(call, name string) error {
	in.mu.Lock()
	defer in.mu.Unlock()
	switch f := in.fault; {
	case in.isOff:
		return nil
	case f == nil:
		if s := siteOf(call); s.callers != "" && !slices.Contains(in.seen[s], in.step) {
			in.seen[s] = append(in.seen[s], in.step)
		}
		return nil
	case in.beganAt.IsZero():
		if in.step < f.step || call != f.call || siteOf(call) != f.site {
			return nil
		}
		in.beganAt, in.isOff = time.Now(), f.extent == once
	case time.Since(in.beganAt) >= faultTime:
		return nil
	case f.extent == shortage && slices.Contains(needs[f.errno], call):
	case call != f.call || siteOf(call) != f.site:
		return nil
	}
	return &fs.PathError{Op: call, Path: name, Err: in.fault.errno}
}

func (in *injector) beginStep(step int) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.step = step
}

func (in *injector) hasBegun() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return !in.beganAt.IsZero()
}

// hasBrokenDisk reports whether the fault has left the disk's state unknown (R16).
func (in *injector) hasBrokenDisk() bool {
	return in.hasBegun() && (in.fault.errno == syscall.EIO || in.fault.call == "sync" || in.fault.call == "syncdir")
}

// end waits until the fault is over, and lets no call fail afterwards.
func (in *injector) end() {
	in.mu.Lock()
	over := in.beganAt.Add(faultTime)
	isLasting := !in.isOff && !in.beganAt.IsZero()
	in.mu.Unlock()
	if isLasting {
		time.Sleep(time.Until(over))
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	in.isOff = true
}

// files is a disk as one process sees it.
type files struct {
	*crashtest.Disk
	space func() vfs.Space
}

func (f *files) Space() vfs.Space   { return f.space() }
func (f *files) SegmentSize() int64 { return 32 << 10 }

// SyncDir makes the three system calls of [vfs.OS.SyncDir].
func (f *files) SyncDir(dir string) error {
	if err := f.Before("opendir", dir); err != nil {
		return err
	}
	if err := f.Disk.SyncDir(dir); err != nil {
		return err
	}
	return f.Before("closedir", dir)
}
