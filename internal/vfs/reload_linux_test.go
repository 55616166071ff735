package vfs

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// openBoth uses two files to simulate one file whose page cache differs from the disk. The result f
// has the content of the page cache, and the result disk has the content of the disk.
func openBoth(t *testing.T, read, stored []byte, flags int) (f *os.File, disk directFile) {
	t.Helper()
	dir := t.TempDir()
	for name, content := range map[string][]byte{"read": read, "stored": stored} {
		if err := os.WriteFile(filepath.Join(dir, name), content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	f, err := os.OpenFile(filepath.Join(dir, "read"), os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	disk.f, err = os.OpenFile(filepath.Join(dir, "stored"), flags|unix.O_DIRECT, 0)
	if errors.Is(err, syscall.EINVAL) {
		t.Skip("the file system of the temporary directory does not support O_DIRECT")
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close(); disk.f.Close() })
	return f, disk
}

func content(size int64, seed uint64) []byte {
	b := make([]byte, size)
	r := rand.NewChaCha8([32]byte{byte(seed)})
	_, _ = r.Read(b)
	return b
}

// storeCached writes the cached pages that differ from the disk, wherever they are in the file, and
// skips parts of the file that are not cached.
func TestReloadStores(t *testing.T) {
	piece := pieceSize * pageSize
	whole := content(2*piece+3*pageSize, 1)
	for _, tt := range []struct {
		name     string
		from, to int64
		cached   int64 // the only page in the cache; -1 if the cached pages are unknown
		want     bool
	}{
		{"nothing is missing", 0, 0, -1, false},
		{"a page at the front", 0, pageSize, -1, true},
		{"all", 0, int64(len(whole)), -1, true},
		{"a part of a page at the end", int64(len(whole)) - 100, int64(len(whole)), -1, true},
		{"across two pieces", piece - 10, piece + 10, -1, true},
		{"beside a page in the cache", pageSize, 2 * pageSize, 0, true},
		{"where nothing is in the cache", pageSize, 2 * pageSize, pieceSize, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			stored := bytes.Clone(whole)
			clear(stored[tt.from:tt.to])
			f, disk := openBoth(t, whole, stored, os.O_RDWR)
			var cached []bool
			if tt.cached >= 0 {
				cached = make([]bool, roundUp(int64(len(whole)))/pageSize)
				cached[tt.cached] = true
			}
			if err := storeCached(f, disk, cached); err != nil {
				t.Fatal(err)
			}
			got, err := os.ReadFile(disk.f.Name())
			want := stored
			if tt.want {
				want = whole
			}
			if err != nil || !bytes.Equal(got, want) {
				t.Errorf("the disk's content is wrong: %d bytes, want %d; error %v", len(got), len(want), err)
			}
		})
	}
}

// If the disk still refuses writes, storeCached returns an error and the cached content stays
// readable.
func TestReloadFails(t *testing.T) {
	whole := content(3*pageSize+5, 1)
	f, disk := openBoth(t, whole, make([]byte, len(whole)), os.O_RDONLY)
	if err := storeCached(f, disk, nil); err == nil {
		t.Error("storeCached succeeded although the disk refuses writes")
	}
	if got, err := os.ReadFile(f.Name()); err != nil || !bytes.Equal(got, whole) {
		t.Errorf("the cached content has changed: %d bytes, error %v", len(got), err)
	}
}

// Reload leaves an intact file of any size unchanged, even while the file is memory-mapped.
func TestReloadKeeps(t *testing.T) {
	for _, size := range []int64{0, 1, pageSize, 5*pageSize + 7} {
		name := filepath.Join(t.TempDir(), "log")
		want := content(size, 1)
		clear(want[size/2:])
		if err := os.WriteFile(name, want, 0o600); err != nil {
			t.Fatal(err)
		}
		if size > 0 {
			f, err := os.Open(name)
			if err != nil {
				t.Fatal(err)
			}
			defer f.Close()
			m, err := unix.Mmap(int(f.Fd()), 0, int(size), unix.PROT_READ, unix.MAP_SHARED)
			if err != nil {
				t.Fatal(err)
			}
			defer unix.Munmap(m)
		}
		before, err1 := os.Stat(name)
		err2 := OS{}.Reload(name)
		after, err3 := os.Stat(name)
		got, err4 := os.ReadFile(name)
		if err := errors.Join(err1, err2, err3, err4); err != nil || !bytes.Equal(got, want) || !os.SameFile(before, after) {
			t.Errorf("a file of %d bytes was changed or replaced: %d bytes are read, error %v", size, len(got), err)
		}
	}
}

// create returns a new file that has the given content and has been synced.
func create(t *testing.T, content []byte) *os.File {
	t.Helper()
	f, err := os.Create(filepath.Join(t.TempDir(), "file"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	if _, err = f.Write(content); errors.Join(err, f.Sync()) != nil {
		t.Fatal(err)
	}
	return f
}

// storeCached writes nothing for zeros that are already on the disk, or for holes. The disk is
// opened read-only here, so any write would fail.
func TestReloadLeavesZeros(t *testing.T) {
	zeros := make([]byte, 64*pageSize)
	f, disk := openBoth(t, zeros, zeros[:len(zeros)/2], os.O_RDONLY)
	if err := errors.Join(os.Truncate(disk.f.Name(), int64(len(zeros))), disk.sync()); err != nil {
		t.Fatal(err)
	}
	if err := storeCached(f, disk, nil); err != nil {
		t.Error(err)
	}
}

// If the file system marks an extent as unwritten, the cached zeros of that extent are written to
// the disk. This holds for any number of extents.
func TestReloadRepairsExtents(t *testing.T) {
	const extents = 50
	f := create(t, nil)
	for i := range int64(extents) {
		if err := unix.Fallocate(int(f.Fd()), 0, 2*i*pageSize, pageSize); err != nil {
			t.Skip("temporary files have no extents here:", err)
		}
	}
	all := span{0, (2*extents - 1) * pageSize}
	if _, err := f.ReadAt(make([]byte, all.to), 0); err != nil {
		t.Fatal(err)
	}
	switch before := unwrittenIn(f.Fd(), all); len(before) {
	case 0:
		t.Skip("temporary files have no unwritten extents here")
	case extents:
	default:
		t.Fatalf("%d unwritten extents are found, want %d", len(before), extents)
	}
	if err := storeCached(f, directFile{f}, nil); err != nil {
		t.Fatal(err)
	}
	if after := unwrittenIn(f.Fd(), all); len(after) > 0 {
		t.Errorf("still unwritten: %v", after)
	}
	if flags, err := unix.FcntlInt(f.Fd(), unix.F_GETFL, 0); err != nil || flags&unix.O_DIRECT != 0 {
		t.Errorf("the descriptor is left with the flags %#x, %v", flags, err)
	}
}

// ReadAhead prefetches most of a 64 MiB file. The file is larger than the readahead window of any
// device.
func TestReadAhead(t *testing.T) {
	f := create(t, make([]byte, 64<<20))
	count := func() (cached, all int) {
		pages, err := cachedPages(f)
		if err != nil || pages == nil {
			t.Skip("cannot find out which pages are in the page cache:", err)
		}
		for _, isCached := range pages {
			if isCached {
				cached++
			}
		}
		return cached, len(pages)
	}
	if err := unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED); err != nil {
		t.Fatal(err)
	}
	if cached, _ := count(); cached > 0 {
		t.Skip("temporary files stay in memory here")
	}
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
		ReadAhead(f) // repeated, because the kernel ignores the request while memory is low
		if cached, all := count(); cached > all*3/4 {
			return
		} else if time.Now().After(deadline) {
			t.Fatalf("%d pages of %d are fetched", cached, all)
		}
	}
}

// A descriptor that is only open for writing can't be mapped, like a file on FUSE with direct_io.
func TestCachedPagesAreUnknownWithoutAMapping(t *testing.T) {
	f, err := os.OpenFile(filepath.Join(t.TempDir(), "file"), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.WriteString("data"); err != nil {
		t.Fatal(err)
	}
	if cached, err := cachedPages(f); cached != nil || err != nil {
		t.Errorf("cachedPages returns %v, %v", cached, err)
	}
}
