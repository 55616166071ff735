package hosttest

import (
	"io/fs"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/raft/internal/layout"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/testkit/simdisk"
	"github.com/hashicorp/raft/internal/vfs"
	"github.com/hashicorp/raft/internal/wal"
	"github.com/hashicorp/raft/testing/internal/sim"
)

// This file is the disk of a simulated host, as one process sees it.

const (
	minHostDisk = 8 << 20

	// hostSegment is the size of a file of the shared log. It is small, so that even a short run
	// fills and cleans up many files.
	hostSegment = 32 << 10

	syncTime = time.Millisecond
)

// hostDisk is a file system that can hang, fill up, break and lose power.
type hostDisk struct {
	*simdisk.Disk
	size     int
	survives crashtest.Choose // selects the unsynced writes that survive a power cut
	onCut    func()           // called when the power is cut

	opsToPowerCut atomic.Int64 // if positive, the number of operations until the power is cut
	hangsUntil    atomic.Int64 // the time until which syncs hang, in nanoseconds since 1970
	isBroken      atomic.Bool  // syncs fail
	image         atomic.Pointer[crashtest.Disk]
}

func newHostDisk(files *crashtest.Disk, size int, rng *rand.Rand, onCut func()) *hostDisk {
	d := &hostDisk{size: size, survives: crashtest.Some(rng.Uint64(), rng.Uint64()), onCut: onCut}
	d.Disk = simdisk.New(files, simdisk.Options{
		Before: d.before, BeforeSync: simdisk.DelayLog(d.awaitSync), Space: d.space, SegmentSize: hostSegment,
	})
	return d
}

func (d *hostDisk) before(op, _ string) error {
	if d.opsToPowerCut.Load() > 0 && d.opsToPowerCut.Add(-1) == 0 {
		d.cutPower()
	}
	if op == "sync" && d.isBroken.Load() {
		return syscall.EIO
	}
	return nil
}

func (d *hostDisk) cutPower() {
	if d.Detach() {
		d.onCut()
		d.image.Store(d.Crash(d.survives))
	}
}

// remains returns the disk as the next process finds it after a kill or a power cut.
func (d *hostDisk) remains() *crashtest.Disk {
	if image := d.image.Load(); image != nil {
		return image
	}
	return d.Restart()
}

// setTaken simulates another program that occupies the given number of bytes, or all free bytes if
// there are fewer.
func (d *hostDisk) setTaken(bytes int) { d.SetRoom(max(d.size-d.Used()-bytes, 1)) }

func (d *hostDisk) hangs() bool {
	return !d.IsDetached() && time.Now().UnixNano() < d.hangsUntil.Load()
}

func (d *hostDisk) space() vfs.Space { return vfs.Space{Total: int64(d.size), Free: int64(d.Free())} }

func (d *hostDisk) awaitSync() {
	for time.Sleep(syncTime); d.hangs(); {
		time.Sleep(100 * time.Millisecond)
	}
}

// flipBit changes a random bit in a random file of the shared log, which must not be open.
func flipBit(files *crashtest.Disk, rng *rand.Rand) error {
	entries, err := files.ReadDir(layout.SharedLog(simdisk.Dir))
	if err != nil {
		return err
	}
	entries = slices.DeleteFunc(entries, func(e fs.DirEntry) bool { return filepath.Ext(e.Name()) != wal.Suffix })
	f, err := files.OpenReadWrite(filepath.Join(layout.SharedLog(simdisk.Dir), sim.Pick(rng, entries...).Name()))
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil || info.Size() == 0 {
		return err
	}
	at, b := rng.Int64N(info.Size()), []byte{0}
	if _, err := f.ReadAt(b, at); err != nil {
		return err
	}
	b[0] ^= 1 << rng.IntN(8)
	if _, err := f.WriteAt(b, at); err != nil {
		return err
	}
	return f.Sync()
}
