package wal

import (
	"path/filepath"
	"sync"

	"github.com/hashicorp/raft/internal/vfs"
)

// This file disposes of the segments that a log no longer needs. Deleting one can take 100 ms, so a
// goroutine does that beside the writer. It deletes the oldest first. After a crash the remaining
// files are thus segments like any other, and the log retires them again.

// RetireOldest gives up the oldest segment, which must not be the last. If the disk has space, the
// file is kept for the next new segment, or deleted soon. Otherwise it is gone on return, and so is
// a damaged file.
func (d *Dir) RetireOldest(hasSpace bool) {
	g := d.segments[0]
	d.segments = d.segments[1:]
	_ = g.close(true) // its records are no longer needed
	if hasSpace && d.isReusable(g) && d.FS.Rename(g.Name, d.spareName()) == nil {
		d.spare = g.written
		return
	}
	d.remover.add(d.FS, g.Name)
	if hasSpace && !g.IsMended {
		d.hasRetired = true
	} else {
		d.AwaitRemovals()
	}
}

// isReusable reports whether the file of a retired segment is worth keeping, and can be renamed
// without leaving a gap. A small write into an evicted file would first have to read a page.
func (d *Dir) isReusable(g *Segment) bool {
	if g.isLinked {
		return false // a copy of the log still needs the content
	}
	return d.spare == 0 && !g.isEvicted && g.written >= d.SegmentSize/2 && d.remover.last() == nil
}

func (d *Dir) spareName() string { return filepath.Join(d.Path, "spare"+TmpSuffix) }

// FreeRetired frees the disk space of all retired segments, and reports whether a write that has
// found the disk full may now succeed.
func (d *Dir) FreeRetired() bool {
	d.AwaitRemovals()
	hasFreed := d.spare > 0 && d.FS.Remove(d.spareName()) == nil || d.hasRetired
	d.spare, d.hasRetired = 0, false
	return hasFreed
}

// AwaitRemovals waits until the segments retired so far are deleted. Any goroutine may call it.
func (d *Dir) AwaitRemovals() {
	if done := d.remover.last(); done != nil {
		<-done
	}
}

// remover deletes files in order. Its goroutine runs only while there are any.
type remover struct {
	mu    sync.Mutex
	queue []removal // the first is being deleted
}

type removal struct {
	name string
	done chan struct{}
}

func (r *remover) add(fsys vfs.FS, name string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.queue = append(r.queue, removal{name, make(chan struct{})}); len(r.queue) == 1 {
		go r.run(fsys)
	}
}

func (r *remover) run(fsys vfs.FS) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for ; len(r.queue) > 0; r.queue = r.queue[1:] {
		next := r.queue[0]
		r.mu.Unlock()
		_ = fsys.Remove(next.name) // a failed removal is retried after the next Open
		r.mu.Lock()
		close(next.done)
	}
}

// last returns a channel that is closed once the newest file is deleted, or nil if none is left.
func (r *remover) last() <-chan struct{} {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.queue) == 0 {
		return nil
	}
	return r.queue[len(r.queue)-1].done
}
