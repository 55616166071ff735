package snapdir

import (
	"io"
	"os"
	"path/filepath"
	"testing"
	"unsafe"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sys/unix"

	"github.com/hashicorp/raft/internal/vfs"
)

// cachedBytes returns how much of a file is in the page cache.
func cachedBytes(t *testing.T, f *os.File, size int) (cached int) {
	data, err := unix.Mmap(int(f.Fd()), 0, size, unix.PROT_READ, unix.MAP_SHARED)
	must(t, err)
	defer unix.Munmap(data)
	pages := make([]byte, size/os.Getpagesize())
	if _, _, errno := unix.Syscall(unix.SYS_MINCORE, uintptr(unsafe.Pointer(&data[0])), uintptr(size), uintptr(unsafe.Pointer(&pages[0]))); errno != 0 {
		t.Skip("the system does not tell which pages it has cached:", errno)
	}
	for _, page := range pages {
		cached += int(page&1) * os.Getpagesize()
	}
	return cached
}

func TestSnapshotLeavesThePageCache(t *testing.T) {
	const size = 3 * evictStep
	read := func(open func(*Store, string) (*Meta, io.ReadCloser, error)) func(*Store, string) {
		return func(s *Store, id string) {
			_, state, err := open(s, id)
			must(t, err)
			defer state.Close()
			_, err = io.Copy(io.Discard, state)
			must(t, err)
		}
	}
	for _, tt := range []struct {
		name             string
		isKept, isCached bool
		then             func(*Store, string)
	}{
		{"written", false, false, func(*Store, string) {}},
		{"written for a restore", true, true, func(*Store, string) {}},
		{"sent or restored", true, false, read((*Store).OpenStream)},
		{"backed up", true, false, read((*Store).Open)},
	} {
		dir, s := t.TempDir(), new(Store)
		members := Members{Encode: func(Configuration) []byte { return nil }}
		must(t, s.Init(Files(dir), dir, 1, members, hclog.NewNullLogger()))
		sink, err := s.Create(Meta{Version: 1, Index: 1, Term: 1})
		must(t, err)
		if tt.isKept {
			sink.KeepCached()
		}
		_, err = sink.ReadFrom(io.LimitReader(zeros{}, size))
		must(t, err)
		must(t, sink.Finish())
		tt.then(s, sink.ID())
		f, err := os.Open(filepath.Join(s.Dir, sink.ID(), stateName))
		must(t, err)
		defer f.Close()
		cached := cachedBytes(t, f, size)
		if vfs.Evict(f, size); cachedBytes(t, f, size) > size/2 {
			t.Skip("this file system keeps its files in memory")
		}
		if isCached := cached > size/2; isCached != tt.isCached {
			t.Errorf("%s: %d of %d bytes are cached", tt.name, cached, size)
		}
	}
}
