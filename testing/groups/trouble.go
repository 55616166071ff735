//go:build linux

package main

import (
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/raft/internal/vfs"
)

// This file has the faults that a host injects into itself.

// Trouble lists the faults of a host. The zero value means no fault.
type Trouble struct {
	IsCut    bool // the host is cut off from the network
	IsFull   bool // the disk is full; this needs options.MayFill
	ReadRate int  // the bytes per second that all accepted connections may read together
}

// Trouble sets the host's faults.
func (c *Child) Trouble(t Trouble, _ *bool) error {
	c.network.SetCut(t.IsCut)
	c.isFull.Store(t.IsFull)
	c.line.rate.Store(int64(t.ReadRate))
	return nil
}

// line simulates a slow network link: it limits how fast a host receives data.
type line struct {
	rate atomic.Int64
	busy sync.Mutex
}

type slowConn struct {
	net.Conn
	line *line
}

func (c slowConn) Read(p []byte) (int, error) {
	rate := c.line.rate.Load()
	if rate == 0 {
		return c.Conn.Read(p)
	}
	n, err := c.Conn.Read(p[:min(len(p), 64<<10)])
	c.line.busy.Lock()
	defer c.line.busy.Unlock()
	time.Sleep(time.Duration(n) * time.Second / time.Duration(rate))
	return n, err
}

// fillableDisk is the real file system, which can pretend to be full.
type fillableDisk struct {
	vfs.FS
	dir    string
	isFull *atomic.Bool
}

func (d fillableDisk) Space() vfs.Space {
	space := vfs.SpaceOf(d.dir)
	if d.isFull.Load() {
		space.Free = 0
	}
	return space
}

func (d fillableDisk) Create(name string) (vfs.File, error) { return d.wrap(d.FS.Create(name)) }

func (d fillableDisk) OpenReadWrite(name string) (vfs.File, error) {
	return d.wrap(d.FS.OpenReadWrite(name))
}

func (d fillableDisk) wrap(f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return fillableFile{f, d.isFull}, nil
}

type fillableFile struct {
	vfs.File
	isFull *atomic.Bool
}

// refuses reports whether a write fails with ENOSPC. Small writes always succeed. They also succeed
// on a real full disk, because the log reserves space for votes.
func (f fillableFile) refuses(p []byte) bool { return f.isFull.Load() && len(p) >= heapEntry }

func (f fillableFile) Write(p []byte) (int, error) {
	if f.refuses(p) {
		return 0, syscall.ENOSPC
	}
	return f.File.Write(p)
}

func (f fillableFile) WriteAt(p []byte, at int64) (int, error) {
	if f.refuses(p) {
		return 0, syscall.ENOSPC
	}
	return f.File.WriteAt(p, at)
}
