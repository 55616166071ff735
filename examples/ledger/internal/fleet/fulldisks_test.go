package fleet

import (
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/vfs"
	"github.com/hashicorp/raft/raftgroups"
)

// This file lets the disks of the tests fill up, and leaves the slow tests out of a quick run. It
// needs the library's internals, so delete it from a copy of the example.

func init() {
	needSlow = need.Slow
	openHost = func(c raftgroups.Config, m *machine) (*raftgroups.Host, error) {
		host, err := private.OpenHost(c, disk{vfs.OS{FilePerm: 0o600, DirPerm: 0o700}, &m.isFull, &m.isLow})
		return host.(*raftgroups.Host), err
	}
}

// A disk lets no file grow while it is full. It never syncs, because no power is cut.
type disk struct {
	vfs.OS
	isFull, isLow *atomic.Bool
}

func (d disk) SegmentSize() int64                          { return 32 << 10 }
func (d disk) SyncDir(string) error                        { return nil }
func (d disk) Create(name string) (vfs.File, error)        { return d.wrap(d.OS.Create(name)) }
func (d disk) OpenReadWrite(name string) (vfs.File, error) { return d.wrap(d.OS.OpenReadWrite(name)) }

func (d disk) Space() vfs.Space {
	if d.isFull.Load() {
		return vfs.Space{Total: 16 << 20}
	}
	if d.isLow.Load() {
		return vfs.Space{Total: 16 << 20, Free: 1800 << 10}
	}
	return vfs.Space{Total: 16 << 20, Free: 12 << 20}
}

func (d disk) wrap(f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return file{f, d.isFull}, nil
}

type file struct {
	vfs.File
	isFull *atomic.Bool
}

func (f file) Sync() error { return nil }

func (f file) Write(p []byte) (int, error) {
	if f.isFull.Load() {
		return 0, syscall.ENOSPC
	}
	return f.File.Write(p)
}

func (f file) WriteAt(p []byte, offset int64) (int, error) {
	if f.isFull.Load() {
		if info, err := f.Stat(); err != nil || offset+int64(len(p)) > info.Size() {
			return 0, syscall.ENOSPC
		}
	}
	return f.File.WriteAt(p, offset)
}

func TestLowDisksStallNoMove(t *testing.T) {
	needSlow(t)
	inWorld(t, 3, 4, func(w *world) {
		low := w.machines()[0]
		for _, m := range w.machines() {
			m.isLow.Store(true)
		}
		added := w.add("")
		time.Sleep(2 * deadAfter)
		if len(low.fleet().Host.Groups()) > len(w.shards) || !w.report().IsAtRest() {
			w.Fatalf("the new host has not relieved the low disk in its zone: %+v", w.report())
		}
		w.retire(added)
		time.Sleep(2 * deadAfter)
		if !w.mayStop(added) || !w.report().IsAtRest() {
			w.Fatalf("the retirement waits for the low disk: %+v", w.report())
		}
		if report := w.report(); !slices.ContainsFunc(report.Hosts, func(h HostReport) bool { return h.ID == low.id && h.LowDisk }) {
			w.Errorf("the low disk is not reported: %+v", report)
		}
		w.must(low.fleet().SetRetired(w.within(time.Minute), added.id, false))
		time.Sleep(2 * deadAfter)
		w.scrap(added)
		time.Sleep(3 * deadAfter)
		if report := w.report(); !report.IsAtRest() {
			w.Fatalf("the dead host's replicas were not rebuilt: %+v", report)
		}
	})
}

// The test follows the page's procedure for lost data directories, after the logs have needed
// their next files.
func TestDirectoriesDeletedUnderAllHostsLoseNoWrite(t *testing.T) {
	needSlow(t)
	inWorld(t, 3, 1, func(w *world) {
		hosts, shard := w.machines(), w.shards[0]
		for _, m := range hosts {
			w.must(os.RemoveAll(m.dir))
		}
		for writes, failuresInARow := 0, 0; failuresInARow < 20; writes++ {
			if w.write(hosts[0], shard) == nil {
				failuresInARow = 0
			} else {
				failuresInARow++
				time.Sleep(3 * time.Second)
			}
			if writes > 5000 {
				w.Fatal("the logs never need their next files")
			}
		}
		for _, m := range hosts {
			w.must(os.MkdirAll(filepath.Join(m.dir, "shared"), 0o700))
		}
		w.await(func() error { _, err := w.backUp(shard); return err })
		for _, m := range hosts {
			w.wipe(m)
			w.start(m)
			time.Sleep(deadAfter)
		}
		w.verify()
	})
}
