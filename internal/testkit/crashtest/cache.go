package crashtest

import (
	"maps"
	"slices"
)

// This file simulates the page cache of a [Disk] during and after a failed sync.

// reach simulates the arrival of a write at the disk: it applies the write to c, the durable
// content of a file. The write is dropped if an earlier failed sync marked the target page as
// unwritten (see [leftPage]). The write must be a truncation or lie within one page.
func (n *diskNode) reach(c *content, w diskWrite) {
	if !w.cut && n.left[int(w.at)/cachePage].unwritten {
		c.resize(max(len(c.bytes), int(w.at)+len(w.data)))
		return
	}
	c.apply(w)
}

// flush simulates a sync that stores all pending writes. If an earlier background writeback failed
// and no sync has reported the error yet, flush returns that error.
func (n *diskNode) flush() error {
	for _, w := range n.writes {
		if len(n.left) == 0 {
			n.durable.apply(w) // this is much quicker than applying each sector
			continue
		}
		for _, part := range w.sectors() {
			n.reach(&n.durable, part)
		}
	}
	n.writes = nil
	// An earlier, failed sync may have lost a change of the file's size.
	n.durable.resize(len(n.data.bytes))
	err := n.failure
	n.failure = nil
	return err
}

// failFlush simulates a sync that fails after storing some sectors. The function reached selects
// those sectors.
func (n *diskNode) failFlush(reached Choose) {
	if n.left == nil {
		n.left = map[int]leftPage{}
	}
	had := len(n.durable.bytes)
	for _, w := range n.writes {
		for _, part := range w.sectors() {
			page := int(part.at) / cachePage
			if reached(2) == 1 {
				n.reach(&n.durable, part)
			} else if !part.cut {
				n.left[page] = leftPage{unwritten: n.left[page].unwritten || page*cachePage >= had}
			}
		}
	}
	n.writes = nil
}

// evict drops pages from the simulated page cache, so that reads return the content of the disk. It
// considers only the pages that a failed sync did not store, and choose decides which of them are
// dropped.
func (n *diskNode) evict(choose Choose) {
	for _, page := range slices.Sorted(maps.Keys(n.left)) {
		from := page * cachePage
		isDirty := slices.ContainsFunc(n.writes, func(w diskWrite) bool {
			return w.cut || int(w.at) < from+cachePage && int(w.at)+len(w.data) > from
		})
		if isDirty || choose(2) == 0 {
			continue
		}
		delete(n.left, page)
		if from < len(n.data.bytes) {
			size := min(cachePage, len(n.data.bytes)-from)
			stored := make([]byte, size)
			copy(stored, n.durable.bytes[min(from, len(n.durable.bytes)):])
			n.data.apply(diskWrite{at: int64(from), data: stored})
		}
	}
}

// files calls f for each file, in the order of their names.
func (n *diskNode) files(f func(*diskNode)) {
	if n.names == nil {
		f(n)
	}
	for _, name := range slices.Sorted(maps.Keys(n.names)) {
		n.names[name].files(f)
	}
}

// Evict drops from the page cache the pages that a failed sync did not store, as a kernel does
// under memory pressure. A page is dropped if choose returns 1.
func (d *Disk) Evict(choose Choose) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.root.files(func(n *diskNode) { n.evict(choose) })
}

// FailWriteback simulates a failed background writeback of all unsynced data. The next Sync of each
// affected file returns err, even in another process. Later calls of Sync do not repeat the error.
func (d *Disk) FailWriteback(err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.root.files(func(n *diskNode) {
		if len(n.writes) > 0 {
			n.failFlush(d.Reached)
			n.failure = err
		}
	})
}

// Reload syncs a file and makes its durable content match the cached content. Pages that failed
// syncs did not store are written to the disk one at a time, from the end of the file to its start.
func (d *Disk) Reload(name string) error {
	f, err := d.Open(name)
	if err != nil {
		return err
	}
	defer f.Close()
	if f.Sync() != nil { // the error may come from an earlier writeback, so retry once
		if err := f.Sync(); err != nil {
			return err
		}
	}
	n := f.(*diskFile).node
	d.mu.Lock()
	pages := slices.Sorted(maps.Keys(n.left))
	d.mu.Unlock()
	for _, page := range slices.Backward(pages) {
		err := d.do("write", name, func() error {
			delete(n.left, page)
			if from := page * cachePage; from < len(n.data.bytes) {
				n.durable.apply(diskWrite{at: int64(from), data: n.data.bytes[from:min(len(n.data.bytes), from+cachePage)]})
			}
			return nil
		})
		if err != nil {
			return flushError(err)
		}
	}
	return f.Sync()
}
