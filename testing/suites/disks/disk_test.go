package disks

import (
	"context"
	"io"
	"math"
	"math/rand/v2"
	"os"
	"sync"
	"syscall"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"
)

// A Disk is a file, served by FUSE, that backs a loop device. Like a real disk it caches
// writes until a flush, and a power cut loses a random part of the cache. A test can make its
// reads, writes and flushes fail.
type Disk struct {
	fs.Inode
	file *os.File // the disk's content

	mu       sync.Mutex
	cached   map[int64][]byte // the old content of each unflushed sector, by offset
	recent   []int64          // the offsets of the latest writes
	faults   []*fault
	failures int // calls that have failed
	cutAfter int // if not 0, the number of writes and flushes until a power cut
	off      bool
	rng      *rand.Rand
}

// A fault makes the reads or the writes in a range of the disk fail.
type fault struct {
	// If reads is true, reads fail. Otherwise writes fail, and so do flushes if the range is the
	// whole disk.
	reads bool

	from, to int64
	number   syscall.Errno
	after    int // how many matching calls still succeed
	times    int // how many matching calls fail after that
}

const (
	sector    = 512 // the unit that a disk writes atomically
	recentMax = 100
	forGood   = math.MaxInt
)

// errnos are the errors with which the kernel's block layer reports device failures.
var errnos = []syscall.Errno{syscall.EIO, syscall.EIO, syscall.ENODATA, syscall.EREMOTEIO, syscall.ETIMEDOUT, syscall.ENOLINK, syscall.ENOSPC}

// Break adds a random fault. The fault covers a recently written range or the whole disk, and
// lasts for a few calls or until Repair.
func (d *Disk) Break(none, *none) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	f := &fault{reads: d.rng.IntN(4) == 0, number: errnos[d.rng.IntN(len(errnos))], to: math.MaxInt64, after: d.rng.IntN(12), times: forGood}
	if d.rng.IntN(2) > 0 && len(d.recent) > 0 {
		f.from = d.recent[d.rng.IntN(len(d.recent))]
		f.to = f.from + sector<<d.rng.IntN(12)
		f.after = d.rng.IntN(3)
	}
	if d.rng.IntN(3) > 0 {
		f.times = 1 + d.rng.IntN(4)
	}
	d.faults = append(d.faults, f)
	return nil
}

// FailNextWrite makes the next write fail, at whatever offset.
func (d *Disk) FailNextWrite(none, *none) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.faults = append(d.faults, &fault{number: syscall.EIO, to: math.MaxInt64, times: 1})
	return nil
}

// Repair ends all faults.
func (d *Disk) Repair(none, *none) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.faults = nil
	return nil
}

// DiskState reports a disk's failures and whether it has power.
type DiskState struct {
	Failures int  // calls that have failed so far
	PowerCut bool // the power is off, or CutPowerAfter has scheduled a cut
}

// State replies with the state of the disk.
func (d *Disk) State(_ none, state *DiskState) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	*state = DiskState{Failures: d.failures, PowerCut: d.off || d.cutAfter > 0}
	return nil
}

// CutPowerAfter schedules a power cut after a number of writes and flushes.
func (d *Disk) CutPowerAfter(calls int, _ *none) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.cutAfter = calls
	return nil
}

// CutPower simulates a power cut, in which the disk loses some of its unflushed sectors. All reads,
// writes and flushes then fail until PowerOn is called.
func (d *Disk) CutPower(none, *none) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.lose()
	return nil
}

// PowerOn ends a power cut.
func (d *Disk) PowerOn(none, *none) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.off = false
	return nil
}

func (d *Disk) lose() {
	if d.off {
		return
	}
	for at, old := range d.cached {
		if d.rng.IntN(2) == 0 {
			if _, err := d.file.WriteAt(old, at); err != nil {
				panic(err)
			}
		}
	}
	d.off, d.cutAfter = true, 0
	clear(d.cached)
}

// fail returns the injected error for a call that touches a range, or 0 if the call succeeds.
func (d *Disk) fail(reads bool, from, to int64) syscall.Errno {
	if !reads && d.cutAfter > 0 {
		if d.cutAfter--; d.cutAfter == 0 {
			d.lose()
		}
	}
	if d.off {
		d.failures++
		return syscall.EIO
	}
	for _, f := range d.faults {
		if f.reads != reads || f.times == 0 || from >= f.to || f.from >= to {
			continue
		}
		if f.after > 0 {
			f.after--
			continue
		}
		if f.times != forGood {
			f.times--
		}
		d.failures++
		return f.number
	}
	return 0
}

func (d *Disk) Read(_ context.Context, _ fs.FileHandle, b []byte, at int64) (fuse.ReadResult, syscall.Errno) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if number := d.fail(true, at, at+int64(len(b))); number != 0 {
		return nil, number
	}
	n, err := d.file.ReadAt(b, at)
	if err != nil && err != io.EOF {
		return nil, fs.ToErrno(err)
	}
	return fuse.ReadResultData(b[:n]), 0
}

func (d *Disk) Write(_ context.Context, _ fs.FileHandle, b []byte, at int64) (uint32, syscall.Errno) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if number := d.fail(false, at, at+int64(len(b))); number != 0 {
		return 0, number
	}
	old := make([]byte, len(b))
	if _, err := d.file.ReadAt(old, at); err != nil {
		return 0, fs.ToErrno(err)
	}
	for i := 0; i < len(b); i += sector {
		if d.cached[at+int64(i)] == nil {
			d.cached[at+int64(i)] = old[i : i+sector]
		}
	}
	d.recent = append(d.recent[max(0, len(d.recent)-recentMax):], at)
	n, err := d.file.WriteAt(b, at)
	return uint32(n), fs.ToErrno(err)
}

func (d *Disk) Fsync(context.Context, fs.FileHandle, uint32) syscall.Errno {
	d.mu.Lock()
	defer d.mu.Unlock()
	if number := d.fail(false, math.MaxInt64-1, math.MaxInt64); number != 0 {
		return number
	}
	clear(d.cached)
	return 0
}

func (d *Disk) Open(context.Context, uint32) (fs.FileHandle, uint32, syscall.Errno) {
	return nil, fuse.FOPEN_DIRECT_IO, 0
}

func (d *Disk) Getattr(_ context.Context, _ fs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	out.Mode, out.Size = syscall.S_IFREG|0o600, diskSize
	return 0
}

// Setattr changes nothing, because a device has a fixed size.
func (d *Disk) Setattr(ctx context.Context, f fs.FileHandle, _ *fuse.SetAttrIn, out *fuse.AttrOut) syscall.Errno {
	return d.Getattr(ctx, f, out)
}

// A directory is the root of a FUSE file system whose only file is a Disk.
type directory struct {
	fs.Inode
	disk *Disk
}

func (d *directory) OnAdd(ctx context.Context) {
	d.AddChild("disk", d.NewPersistentInode(ctx, d.disk, fs.StableAttr{Mode: syscall.S_IFREG}), false)
}
