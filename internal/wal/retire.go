package wal

import (
	"errors"
	"io/fs"
	"path/filepath"
	"sync"

	"github.com/hashicorp/raft/internal/vfs"
)

// This file disposes of the segments that a log no longer needs. Deleting one can take 100 ms, so a
// goroutine does that beside the writer. It deletes the oldest first. After a crash the remaining
// files are thus segments like any other, and the log retires them again. A failed removal holds up
// the later ones, and is tried again whenever a file is given up or the removals are awaited.

// RetireOldest gives up the oldest segment, which must not be the last. If the disk has space, the
// file is kept for the next new segment, or deleted soon. Otherwise RetireOldest waits for the
// removal, as it does for a damaged file.
func (d *Dir) RetireOldest(hasSpace bool) {
	g := d.segments[0]
	d.segments = d.segments[1:]
	_ = g.close(true) // its records are no longer needed
	if hasSpace && d.isReusable(g) && d.FS.Rename(g.Name, d.spareName()) == nil {
		d.spare = g.written
		return
	}
	d.remover.add(d.FS, g.Name)
	if hasSpace && !g.IsMended || d.AwaitRemovals() != nil {
		d.hasRetired = true
	}
}

// isReusable reports whether the file of a retired segment is worth keeping, and can be renamed
// without leaving a gap. A small write into an evicted file would first have to read a page.
func (d *Dir) isReusable(g *Segment) bool {
	return d.spare == 0 && !g.isEvicted && g.written >= d.SegmentSize/2 && d.remover.isEmpty()
}

func (d *Dir) spareName() string { return filepath.Join(d.Path, "spare"+TmpSuffix) }

// dropSpare gives up the file that is kept for the next segment, if there is one.
func (d *Dir) dropSpare() {
	if d.spare > 0 {
		d.remover.add(d.FS, d.spareName())
		d.spare, d.hasRetired = 0, true
	}
}

// FreeRetired frees the disk space of all retired segments, and reports whether a write that has
// found the disk full may now succeed.
func (d *Dir) FreeRetired() bool {
	d.dropSpare()
	hasFreed := d.AwaitRemovals() == nil && d.hasRetired
	d.hasRetired = d.hasRetired && !hasFreed
	return hasFreed
}

// AwaitRemovals waits until the segments retired so far are deleted, or returns the error of the
// first that is not. Any goroutine may call it.
func (d *Dir) AwaitRemovals() error {
	run := d.remover.add(d.FS)
	if run == nil {
		return nil
	}
	<-run.done
	return run.err
}

// remover deletes files in order. Its goroutine runs until none is left, or a removal fails.
type remover struct {
	mu      sync.Mutex
	queue   []string
	running *removal // nil if no goroutine runs
}

// removal is one run of the remover's goroutine.
type removal struct {
	done chan struct{}
	err  error // set before done is closed
}

// add queues files, and returns the run that deletes the queue, or nil if that is empty.
func (r *remover) add(fsys vfs.FS, names ...string) *removal {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.queue = append(r.queue, names...); len(r.queue) > 0 && r.running == nil {
		r.running = &removal{done: make(chan struct{})}
		go r.run(fsys)
	}
	return r.running
}

func (r *remover) run(fsys vfs.FS) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for len(r.queue) > 0 && r.running.err == nil {
		name := r.queue[0]
		r.mu.Unlock()
		err := fsys.Remove(name)
		r.mu.Lock()
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			r.running.err = err
		} else if len(r.queue) > 0 { // unless forget has emptied it
			r.queue = r.queue[1:]
		}
	}
	close(r.running.done)
	r.running = nil
}

func (r *remover) isEmpty() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.queue) == 0
}

// forget leaves the remaining files to the next Open.
func (r *remover) forget() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.queue = nil
}
