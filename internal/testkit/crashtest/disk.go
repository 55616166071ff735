package crashtest

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/raft/internal/vfs"
)

// Disk is an in-memory file system that distinguishes durable data from data in the page cache.
// [Disk.Crash] keeps everything that was synced and a chosen part of the rest. Each sector of each
// write may be kept or lost, a file may be longer than its written data, and changes of names may
// be lost or reordered, independently in each directory.
//
// A failed sync behaves as on Linux. Reads return the written data until its pages are evicted from
// the cache (see [Disk.Evict]). After the eviction, reads return the content of the disk. No later
// sync stores the written data; only [Disk.Reload] does. If the failed write was to newly allocated
// blocks, later writes to those blocks are lost too, although their sync succeeds. This imitates
// ext4, where the extent stays "unwritten" until the pages are evicted.
//
// As on Windows, nothing is renamed or removed while it is open.
type Disk struct {
	// Before is a hook with which a test injects faults. It is called before each operation, with
	// the operation's name and path. It is also called after a write, with the name "written". The
	// hook may call Crash or Damage, but no other method of the disk. If the hook returns an error,
	// the operation fails and has no effect. There are two exceptions: Close still closes the file,
	// and Sync behaves as described at [ErrCrashed]. While the disk is in use, set it with SetBefore.
	Before func(op, path string) error

	// Room is the free space in bytes; 0 means unlimited. Writes never use the last byte, so a full
	// disk has a Room of 1 and does not look unlimited.
	Room int

	// Reached chooses which sectors still reach the disk when a sync fails. The default is Nothing.
	Reached Choose

	turn sync.Mutex // held during an operation and its call of Before
	mu   sync.Mutex // guards the fields below and all nodes
	root *diskNode
	open map[*diskNode]int // number of open handles of each file
}

// These errors have a special meaning when Before returns them.
var (
	// ErrCrashed means that the machine has stopped. If the Before hook returns any other error for
	// a Sync, the Sync fails as on a faulty disk; see [Disk].
	ErrCrashed = errors.New("the machine has crashed")

	// ErrPretend, returned by a test's hook, makes the simulated disk skip the operation and report
	// success.
	ErrPretend = errors.New("skip the operation and report success")
)

// diskNode is a file or directory, with both its cached and its durable state.
type diskNode struct {
	data, durable content
	writes        []diskWrite

	// left is the pages that a failed sync left only in the cache, by page number.
	left map[int]leftPage

	failure error // error of a background writeback, which the next Sync returns

	names, onDisk map[string]*diskNode // a directory's cached and durable entries; nil for a file
	renames       []func(names map[string]*diskNode)
}

// leftPage is a cached page that a failed sync did not store. The page is marked clean, although
// the disk has different content.
type leftPage struct {
	unwritten bool // later writes to the page do not reach the disk either
}

// cachePage is the size in bytes of a page of the simulated page cache.
const cachePage = 8 * Sector

// diskWrite is a change of a file since its last sync.
type diskWrite struct {
	at   int64
	data []byte
	cut  bool // the change is a truncation to the offset
}

// NewDisk returns an empty file system.
func NewDisk() *Disk { return newDisk(newDiskDir(map[string]*diskNode{})) }

func newDisk(root *diskNode) *Disk {
	return &Disk{Before: func(op, path string) error { return nil }, Reached: Nothing, root: root, open: map[*diskNode]int{}}
}

func newDiskDir(names map[string]*diskNode) *diskNode {
	return &diskNode{names: names, onDisk: maps.Clone(names)}
}

// Restart returns the file system as a restarted process sees it after a kill: unsynced changes are
// still in the cache.
func (d *Disk) Restart() *Disk { return newDisk(d.root) }

// Crash returns a copy of the file system as it would be after a power cut now. choose decides
// which unsynced changes survive.
func (d *Disk) Crash(choose Choose) *Disk {
	d.mu.Lock()
	defer d.mu.Unlock()
	return newDisk(d.root.crash(choose, map[*diskNode]*diskNode{}))
}

// Crashes returns a sample of the states that a crash at this moment may leave; see [States].
func (d *Disk) Crashes(limit int, seed uint64) []*Disk {
	states, _ := States(limit, seed, d.Crash)
	return states
}

// Damage simulates corruption by flipping one bit in the middle of a file.
func (d *Disk) Damage(path string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if n := d.find(path); n != nil && len(n.data.bytes) > 0 {
		middle := len(n.data.bytes) / 2
		n.data.apply(diskWrite{at: int64(middle), data: []byte{n.data.bytes[middle] ^ 1}})
	}
}

// Free returns the free space in bytes. Unlike reading the field Room, it is safe while the disk is
// in use.
func (d *Disk) Free() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.Room
}

// OpenFiles returns the number of open file handles.
func (d *Disk) OpenFiles() (count int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, n := range d.open {
		count += n
	}
	return count
}

// String lists all directories and files, with their content.
func (d *Disk) String() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	var b strings.Builder
	d.root.print(&b, "/")
	return b.String()
}

func (n *diskNode) print(b *strings.Builder, path string) {
	if n.names == nil {
		fmt.Fprintf(b, "%s %x\n", path, n.data.bytes)
		return
	}
	fmt.Fprintln(b, path)
	for _, name := range slices.Sorted(maps.Keys(n.names)) {
		n.names[name].print(b, filepath.Join(path, name))
	}
}

// crash returns the state of a file or directory after a crash. The argument "left" caches the
// result for each file, because after a crash the same file may appear under two names.
func (n *diskNode) crash(choose Choose, left map[*diskNode]*diskNode) *diskNode {
	if left[n] != nil {
		return left[n]
	}
	if n.names == nil {
		data := n.crashData(choose)
		left[n] = &diskNode{data: data.share(), durable: data.share()}
		return left[n]
	}
	names := maps.Clone(n.onDisk)
	for _, change := range chooseChanges(n.renames, choose) {
		change(names)
	}
	for _, name := range slices.Sorted(maps.Keys(names)) {
		names[name] = names[name].crash(choose, left)
	}
	left[n] = newDiskDir(names)
	return left[n]
}

// chooseChanges picks which unsynced changes of a directory survive a simulated crash, and in which
// order.
func chooseChanges(pending []func(map[string]*diskNode), choose Choose) (changes []func(map[string]*diskNode)) {
	var kept []func(map[string]*diskNode)
	for _, change := range pending {
		if choose(2) == 1 {
			kept = append(kept, change)
		}
	}
	for n := len(kept); n > 0; n-- {
		i := n - 1 - choose(n)
		changes = append(changes, kept[i])
		kept = slices.Delete(kept, i, i+1)
	}
	return changes
}

// crashData returns the content of a file after a crash.
func (n *diskNode) crashData(choose Choose) content {
	c := n.durable.share()
	if len(n.writes) == 0 {
		return c
	}
	for _, w := range n.writes {
		for _, part := range w.sectors() {
			if choose(2) == 1 {
				n.reach(&c, part)
			}
		}
	}
	if more := len(n.data.bytes) - len(c.bytes); more > 0 {
		sectors := (more + Sector - 1) / Sector
		c.resize(len(c.bytes) + min(more, Sector*choose(sectors+1)))
	}
	return c
}

// sectors splits a write at every 512-byte boundary, into the parts that a disk stores atomically.
func (w diskWrite) sectors() (parts []diskWrite) {
	if w.cut {
		return []diskWrite{w}
	}
	for at, data := w.at, w.data; len(data) > 0; {
		n := min(Sector-int(at%Sector), len(data))
		parts = append(parts, diskWrite{at: at, data: data[:n]})
		at, data = at+int64(n), data[n:]
	}
	return parts
}

func (n *diskNode) write(w diskWrite) {
	n.data.apply(w)
	n.writes = append(n.writes, w)
	if w.cut { // truncation drops the later pages from the cache and frees their blocks
		maps.DeleteFunc(n.left, func(page int, _ leftPage) bool { return page*cachePage >= int(w.at) })
	}
}

// rename changes the entries of a simulated directory, and adds the change to those that a crash
// may lose.
func (n *diskNode) rename(change func(names map[string]*diskNode)) {
	change(n.names)
	n.renames = append(n.renames, change)
}

// SetBefore replaces the Before hook between two operations.
func (d *Disk) SetBefore(hook func(op, path string) error) {
	d.turn.Lock()
	defer d.turn.Unlock()
	d.Before = hook
}

// do calls the Before hook and then runs a file system operation. If the hook returns an error, the
// operation is not run.
func (d *Disk) do(op, path string, f func() error) error {
	d.turn.Lock()
	defer d.turn.Unlock()
	switch err := d.Before(op, path); err {
	case nil:
		d.mu.Lock()
		defer d.mu.Unlock()
		return f()
	case ErrPretend:
		return nil
	default:
		return err
	}
}

// find returns the node at a path, or nil. It ignores a Windows drive, which filepath.Abs adds.
func (d *Disk) find(path string) *diskNode {
	n, path := d.root, path[len(filepath.VolumeName(path)):]
	for name := range strings.SplitSeq(filepath.ToSlash(filepath.Clean(path)), "/") {
		if name == "" || name == "." {
			continue
		}
		if n = n.names[name]; n == nil {
			return nil
		}
	}
	return n
}

// parent returns the directory that contains a path, and the path's last element.
func (d *Disk) parent(path string) (dir *diskNode, name string, err error) {
	if dir = d.find(filepath.Dir(path)); dir == nil {
		return nil, "", fs.ErrNotExist
	}
	return dir, filepath.Base(path), nil
}

// isBusy reports whether n, or any file below it, is open.
func (d *Disk) isBusy(n *diskNode) bool {
	if d.open[n] > 0 {
		return true
	}
	for _, inside := range n.names {
		if d.isBusy(inside) {
			return true
		}
	}
	return false
}

// grow takes free space for a file that grows by the given number of bytes. It returns the number
// of bytes granted, which is smaller if the simulated disk fills up. A negative argument frees
// space.
func (d *Disk) grow(by int) int {
	if d.Room > 0 {
		by = min(by, d.Room-1)
		d.Room -= by
	}
	return by
}

func (d *Disk) Mkdir(dir string) error {
	return d.do("mkdir", dir, func() error {
		parent, name, err := d.parent(dir)
		if err != nil {
			return err
		}
		if parent.names[name] != nil {
			return fs.ErrExist
		}
		made := newDiskDir(map[string]*diskNode{})
		parent.rename(func(names map[string]*diskNode) { names[name] = made })
		return nil
	})
}

func (d *Disk) ReadDir(dir string) (entries []fs.DirEntry, err error) {
	err = d.do("readdir", dir, func() error {
		n := d.find(dir)
		if n == nil {
			return fs.ErrNotExist
		}
		for _, name := range slices.Sorted(maps.Keys(n.names)) {
			inside := n.names[name]
			entries = append(entries, fs.FileInfoToDirEntry(diskInfo{name, len(inside.data.bytes), inside.names != nil}))
		}
		return nil
	})
	return entries, err
}

func (d *Disk) Create(name string) (f vfs.File, err error) {
	err = d.do("create", name, func() error {
		parent, base, err := d.parent(name)
		if err != nil {
			return err
		}
		n := parent.names[base]
		if n == nil {
			n = &diskNode{}
			parent.rename(func(names map[string]*diskNode) { names[base] = n })
		} else {
			d.grow(-len(n.data.bytes))
			n.write(diskWrite{cut: true})
		}
		f = d.opened(name, n)
		return nil
	})
	return f, err
}

func (d *Disk) Open(name string) (f vfs.File, err error) {
	err = d.do("open", name, func() error {
		n := d.find(name)
		if n == nil {
			return fs.ErrNotExist
		}
		f = d.opened(name, n)
		return nil
	})
	return f, err
}

func (d *Disk) OpenReadWrite(name string) (vfs.File, error) { return d.Open(name) }

func (d *Disk) opened(name string, n *diskNode) *diskFile {
	d.open[n]++
	return &diskFile{disk: d, name: name, node: n}
}

func (d *Disk) Rename(from, to string) error {
	return d.do("rename", from, func() error {
		parent, old, err := d.parent(from)
		if err != nil {
			return err
		}
		n, name := parent.names[old], filepath.Base(to)
		switch {
		case filepath.Dir(from) != filepath.Dir(to):
			return fmt.Errorf("rename to another directory: %w", errors.ErrUnsupported)
		case n == nil:
			return fs.ErrNotExist
		case parent.names[name] != nil && (n.names != nil || parent.names[name].names != nil):
			return fs.ErrExist
		case d.isBusy(n):
			return fmt.Errorf("rename %s: %w", from, syscall.EBUSY)
		}
		parent.rename(func(names map[string]*diskNode) {
			delete(names, old)
			names[name] = n
		})
		return nil
	})
}

func (d *Disk) Remove(name string) error {
	return d.do("remove", name, func() error {
		parent, base, err := d.parent(name)
		if err != nil {
			return err
		}
		n := parent.names[base]
		switch {
		case n == nil:
			return fs.ErrNotExist
		case d.isBusy(n):
			return fmt.Errorf("remove %s: %w", name, syscall.EBUSY)
		}
		d.grow(-len(n.data.bytes))
		parent.rename(func(names map[string]*diskNode) { delete(names, base) })
		return nil
	})
}

// RemoveAll removes a tree one name at a time, children first.
func (d *Disk) RemoveAll(name string) error {
	entries, err := d.ReadDir(name)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, e := range entries {
		if err := d.RemoveAll(filepath.Join(name, e.Name())); err != nil {
			return err
		}
	}
	if err := d.Remove(name); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

func (d *Disk) SyncDir(dir string) error {
	return flushError(d.do("syncdir", dir, func() error {
		n := d.find(dir)
		if n == nil {
			return fs.ErrNotExist
		}
		n.onDisk, n.renames = maps.Clone(n.names), nil
		return nil
	}))
}

// diskFile is an open file of a Disk.
type diskFile struct {
	disk   *Disk
	name   string
	node   *diskNode
	at     int64
	closed bool
}

func (f *diskFile) Read(p []byte) (n int, err error) {
	n, err = f.ReadAt(p, f.at)
	f.at += int64(n)
	if n > 0 && err == io.EOF {
		err = nil
	}
	return n, err
}

func (f *diskFile) ReadAt(p []byte, at int64) (n int, err error) {
	err = f.disk.do("read", f.name, func() error {
		if at < int64(len(f.node.data.bytes)) {
			n = copy(p, f.node.data.bytes[at:])
		}
		if n < len(p) {
			return io.EOF
		}
		return nil
	})
	return n, err
}

func (f *diskFile) Write(p []byte) (n int, err error) {
	n, err = f.WriteAt(p, f.at)
	f.at += int64(n)
	return n, err
}

func (f *diskFile) WriteAt(p []byte, at int64) (n int, err error) {
	err = f.disk.do("write", f.name, func() error {
		more := max(0, int(at)+len(p)-len(f.node.data.bytes))
		n = len(p) - more + f.disk.grow(more)
		f.node.write(diskWrite{at: at, data: slices.Clone(p[:n])})
		if n < len(p) {
			return syscall.ENOSPC
		}
		return nil
	})
	if err == nil {
		err = f.disk.do("written", f.name, func() error { return nil })
	}
	return n, err
}

func (f *diskFile) Seek(offset int64, whence int) (int64, error) {
	if whence != io.SeekStart {
		return 0, errors.ErrUnsupported
	}
	f.at = offset
	return offset, nil
}

func (f *diskFile) Stat() (info fs.FileInfo, err error) {
	err = f.disk.do("stat", f.name, func() error {
		info = diskInfo{filepath.Base(f.name), len(f.node.data.bytes), false}
		return nil
	})
	return info, err
}

func (f *diskFile) Truncate(size int64) error {
	return f.disk.do("truncate", f.name, func() error {
		if size > int64(len(f.node.data.bytes)) {
			return errors.ErrUnsupported
		}
		f.disk.grow(int(size) - len(f.node.data.bytes))
		f.node.write(diskWrite{at: size, cut: true})
		return nil
	})
}

func (f *diskFile) Sync() error {
	failed := true
	err := f.disk.do("sync", f.name, func() error {
		failed = false
		return f.node.flush()
	})
	if failed && err != nil && err != ErrCrashed {
		f.disk.mu.Lock()
		defer f.disk.mu.Unlock()
		f.node.failFlush(f.disk.Reached)
	}
	return flushError(err)
}

// flushError wraps the error of a simulated fsync with vfs.Broken. It returns nil and ErrCrashed
// unchanged.
func flushError(err error) error {
	if err == ErrCrashed {
		return err
	}
	return vfs.Broken(err)
}

func (f *diskFile) Close() error {
	f.disk.mu.Lock()
	if f.closed {
		f.disk.mu.Unlock()
		return fs.ErrClosed
	}
	f.closed = true
	f.disk.open[f.node]--
	f.disk.mu.Unlock()
	return f.disk.do("close", f.name, func() error { return nil })
}

// diskInfo describes a file or directory of a Disk.
type diskInfo struct {
	name  string
	size  int
	isDir bool
}

func (i diskInfo) Name() string { return i.name }
func (i diskInfo) Size() int64  { return int64(i.size) }
func (i diskInfo) Mode() fs.FileMode {
	if i.isDir {
		return fs.ModeDir | 0o755
	}
	return 0o644
}
func (i diskInfo) ModTime() time.Time { return time.Time{} }
func (i diskInfo) IsDir() bool        { return i.isDir }
func (i diskInfo) Sys() any           { return nil }
