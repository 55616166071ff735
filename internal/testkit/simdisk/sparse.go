package simdisk

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft/internal/vfs"
)

// Sparse is a file system in memory that needs no memory for pages of zeros, so that a test can
// write gigabytes. It knows no power cuts: whatever is written is durable.
type Sparse struct {
	// BeforeSync, if set, is called before each sync of a file, with the number of bytes that were
	// written through the same handle since its last sync. It may wait.
	BeforeSync func(name string, written int)

	total int64

	mu    sync.Mutex
	nodes map[string]*sparseNode // by path
	used  int64                  // the sum of the sizes of the files that have a path
}

// sparseNode is a file or a directory.
type sparseNode struct {
	isDir, isRemoved bool

	size  int64
	pages []*page // nil stands for zeros
}

const pageSize = 4 << 10

type page [pageSize]byte

var zeros page

// NewSparse returns an empty file system with room for total bytes, zeros included.
func NewSparse(total int64) *Sparse { return &Sparse{total: total, nodes: map[string]*sparseNode{}} }

// Clone returns a copy without BeforeSync. It is what the next process finds if the present one is
// killed now.
func (s *Sparse) Clone() *Sparse {
	s.mu.Lock()
	defer s.mu.Unlock()
	clone := NewSparse(s.total)
	for path, n := range s.nodes {
		copied := &sparseNode{isDir: n.isDir, size: n.size, pages: slices.Clone(n.pages)}
		for i, p := range n.pages {
			if p != nil {
				own := *p
				copied.pages[i] = &own
			}
		}
		clone.nodes[path] = copied
	}
	clone.used = s.used
	return clone
}

// Space measures the disk.
func (s *Sparse) Space() vfs.Space {
	s.mu.Lock()
	defer s.mu.Unlock()
	return vfs.Space{Total: s.total, Free: s.total - s.used}
}

// Resident returns the bytes of the heap that the contents of the files take.
func (s *Sparse) Resident() (total int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, n := range s.nodes {
		total += 8 * int64(cap(n.pages))
		for _, p := range n.pages {
			if p != nil {
				total += pageSize
			}
		}
	}
	return total
}

// pathOf returns the key of a name. It ignores a Windows drive, which filepath.Abs adds.
func pathOf(name string) string { return filepath.Clean(name[len(filepath.VolumeName(name)):]) }

func (s *Sparse) hasDir(path string) bool {
	return path == filepath.Dir(path) || s.nodes[path] != nil && s.nodes[path].isDir
}

// tree returns a path and all below it, as far as they exist.
func (s *Sparse) tree(root string) (paths []string) {
	prefix := root + string(filepath.Separator)
	for path := range s.nodes {
		if path == root || strings.HasPrefix(path, prefix) {
			paths = append(paths, path)
		}
	}
	return paths
}

// unlink frees the space of a file at once, even if the file is open.
func (s *Sparse) unlink(path string) {
	if n := s.nodes[path]; n != nil {
		s.used, n.isRemoved = s.used-n.size, true
		delete(s.nodes, path)
	}
}

func (s *Sparse) Mkdir(dir string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch path := pathOf(dir); {
	case s.hasDir(path) || s.nodes[path] != nil:
		return fs.ErrExist
	case !s.hasDir(filepath.Dir(path)):
		return fs.ErrNotExist
	default:
		s.nodes[path] = &sparseNode{isDir: true}
		return nil
	}
}

func (s *Sparse) ReadDir(dir string) (entries []fs.DirEntry, _ error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if dir = pathOf(dir); !s.hasDir(dir) {
		return nil, fs.ErrNotExist
	}
	prefix := strings.TrimSuffix(dir, string(filepath.Separator)) + string(filepath.Separator)
	inside := map[string]*sparseNode{}
	for path, n := range s.nodes {
		if name, ok := strings.CutPrefix(path, prefix); ok && !strings.ContainsRune(name, filepath.Separator) {
			inside[name] = n
		}
	}
	for _, name := range slices.Sorted(maps.Keys(inside)) {
		entries = append(entries, fs.FileInfoToDirEntry(sparseInfo{name, inside[name].size, inside[name].isDir}))
	}
	return entries, nil
}

func (s *Sparse) Create(name string) (vfs.File, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	path := pathOf(name)
	if !s.hasDir(filepath.Dir(path)) {
		return nil, fs.ErrNotExist
	}
	s.unlink(path)
	s.nodes[path] = new(sparseNode)
	return &sparseFile{disk: s, name: name, node: s.nodes[path]}, nil
}

func (s *Sparse) Open(name string) (vfs.File, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := s.nodes[pathOf(name)]
	if n == nil {
		return nil, fs.ErrNotExist
	}
	return &sparseFile{disk: s, name: name, node: n}, nil
}

func (s *Sparse) OpenReadWrite(name string) (vfs.File, error) { return s.Open(name) }

func (s *Sparse) Rename(from, to string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch from, to = pathOf(from), pathOf(to); {
	case s.nodes[from] == nil:
		return fs.ErrNotExist
	case s.hasDir(to):
		return fs.ErrExist
	}
	s.unlink(to)
	for _, path := range s.tree(from) {
		s.nodes[to+path[len(from):]] = s.nodes[path]
		delete(s.nodes, path)
	}
	return nil
}

func (s *Sparse) Remove(name string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch path := pathOf(name); {
	case s.nodes[path] == nil:
		return fs.ErrNotExist
	case s.hasDir(path) && len(s.tree(path)) > 1:
		return fs.ErrExist
	default:
		s.unlink(path)
		return nil
	}
}

func (s *Sparse) RemoveAll(name string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, path := range s.tree(pathOf(name)) {
		s.unlink(path)
	}
	return nil
}

func (s *Sparse) SyncDir(string) error { return nil }
func (s *Sparse) Reload(string) error  { return nil }

// sparseFile is an open file of a Sparse.
type sparseFile struct {
	disk *Sparse
	name string
	node *sparseNode
	at   int64

	unsynced int // guarded by the disk's lock
}

func (f *sparseFile) Read(b []byte) (int, error) {
	n, err := f.ReadAt(b, f.at)
	if f.at += int64(n); n > 0 {
		return n, nil
	}
	return 0, err
}

func (f *sparseFile) ReadAt(b []byte, at int64) (n int, _ error) {
	f.disk.mu.Lock()
	defer f.disk.mu.Unlock()
	for n < len(b) && at < f.node.size {
		p := f.node.pages[at/pageSize]
		if p == nil {
			p = &zeros
		}
		start := at % pageSize
		copied := copy(b[n:], p[start:min(pageSize, start+f.node.size-at)])
		n, at = n+copied, at+int64(copied)
	}
	if n < len(b) {
		return n, io.EOF
	}
	return n, nil
}

func (f *sparseFile) Write(b []byte) (int, error) {
	n, err := f.WriteAt(b, f.at)
	f.at += int64(n)
	return n, err
}

// WriteAt writes nothing unless all fits.
func (f *sparseFile) WriteAt(b []byte, at int64) (int, error) {
	f.disk.mu.Lock()
	defer f.disk.mu.Unlock()
	if err := f.resize(max(f.node.size, at+int64(len(b)))); err != nil {
		return 0, err
	}
	for rest := b; len(rest) > 0; {
		p, start := &f.node.pages[at/pageSize], int(at%pageSize)
		piece := rest[:min(len(rest), pageSize-start)]
		if *p == nil && !bytes.Equal(piece, zeros[:len(piece)]) {
			*p = new(page)
		}
		if *p != nil {
			copy((*p)[start:], piece)
		}
		rest, at = rest[len(piece):], at+int64(len(piece))
	}
	f.unsynced += len(b)
	return len(b), nil
}

func (f *sparseFile) Truncate(size int64) error {
	f.disk.mu.Lock()
	defer f.disk.mu.Unlock()
	return f.resize(size)
}

// resize cuts the file, or extends it with zeros.
func (f *sparseFile) resize(size int64) error {
	n, disk := f.node, f.disk
	if !n.isRemoved {
		if disk.used+size-n.size > disk.total {
			return vfs.FullErrors()[0]
		}
		disk.used += size - n.size
	}
	if count := int((size + pageSize - 1) / pageSize); count >= len(n.pages) {
		n.pages = append(n.pages, make([]*page, count-len(n.pages))...)
	} else {
		n.pages = slices.Delete(n.pages, count, len(n.pages))
	}
	if end := size % pageSize; size < n.size && end > 0 && n.pages[size/pageSize] != nil {
		clear(n.pages[size/pageSize][end:])
	}
	n.size = size
	return nil
}

func (f *sparseFile) Seek(offset int64, whence int) (int64, error) {
	if whence != io.SeekStart {
		return 0, errors.ErrUnsupported
	}
	f.at = offset
	return offset, nil
}

func (f *sparseFile) Stat() (fs.FileInfo, error) {
	f.disk.mu.Lock()
	defer f.disk.mu.Unlock()
	return sparseInfo{filepath.Base(f.name), f.node.size, f.node.isDir}, nil
}

func (f *sparseFile) Sync() error {
	f.disk.mu.Lock()
	written := f.unsynced
	f.unsynced = 0
	f.disk.mu.Unlock()
	if f.disk.BeforeSync != nil {
		f.disk.BeforeSync(f.name, written)
	}
	return nil
}

func (f *sparseFile) Close() error { return nil }

// sparseInfo describes a file or a directory of a Sparse.
type sparseInfo struct {
	name  string
	size  int64
	isDir bool
}

func (i sparseInfo) Name() string       { return i.name }
func (i sparseInfo) Size() int64        { return i.size }
func (i sparseInfo) ModTime() time.Time { return time.Time{} }
func (i sparseInfo) IsDir() bool        { return i.isDir }
func (i sparseInfo) Sys() any           { return nil }

func (i sparseInfo) Mode() fs.FileMode {
	if i.isDir {
		return fs.ModeDir | 0o755
	}
	return 0o644
}
