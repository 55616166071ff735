package raftwal

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/vfs"
	"github.com/hashicorp/raft/internal/wal"
)

// evictionSpy is a file system that records the files whose descriptors are requested, as an
// eviction does.
type evictionSpy struct {
	vfs.FS
	evicted *[]string
}

type spiedFile struct {
	vfs.File
	onFd func()
}

func (s evictionSpy) OpenReadWrite(name string) (vfs.File, error) {
	f, err := s.FS.OpenReadWrite(name)
	return spiedFile{f, func() { *s.evicted = append(*s.evicted, name) }}, err
}

func (f spiedFile) Fd() uintptr {
	f.onFd()
	return f.File.(interface{ Fd() uintptr }).Fd()
}

// Old segments of large records leave the page cache, stay readable, and are not reused. Segments
// of small records and the two newest segments stay in the cache.
func TestOldLargeRecordsLeaveThePageCache(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux is asked to evict files")
	}
	for size, wantEvicted := range map[int]int{16 << 10: 0, 200 << 10: 2} {
		dir := t.TempDir()
		var evicted, want []string
		s, err := openStore(Options{Dir: dir, SegmentSize: 512 << 10, NoSync: true}, evictionSpy{wal.OS, &evicted})
		must(t, err)
		var last uint64
		for len(s.segments) < 4 {
			last++
			must(t, s.StoreLog(&raft.Log{Index: last, Data: make([]byte, size)}))
		}
		for _, g := range s.segments[:wantEvicted] {
			want = append(want, g.Name)
		}
		if !slices.Equal(evicted, want) {
			t.Errorf("with entries of %d bytes the store has evicted %q, want %q", size, evicted, want)
		}
		must(t, s.GetLog(1, new(raft.Log)))
		must(t, s.DeleteRange(1, s.segments[0].next()-1))
		must(t, s.StoreLog(&raft.Log{Index: last + 1}))
		if _, err := os.Stat(filepath.Join(dir, "spare"+wal.TmpSuffix)); errors.Is(err, fs.ErrNotExist) != (wantEvicted > 0) {
			t.Errorf("with entries of %d bytes, looking for the file that is kept for reuse gives %v", size, err)
		}
		must(t, s.Close())
	}
}
