package raftwal

import (
	"errors"
	"io/fs"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/vfs"
	"github.com/hashicorp/raft/internal/wal"
)

// interrupted is a read-only file system that calls a hook before each directory listing, open and
// read.
type interrupted struct {
	vfs.ReadOnly
	before func()
}

func (i interrupted) ReadDir(dir string) ([]fs.DirEntry, error) {
	i.before()
	return i.ReadOnly.ReadDir(dir)
}

func (i interrupted) OpenReadWrite(name string) (vfs.File, error) {
	i.before()
	f, err := i.Open(name)
	return interruptedFile{f, i.before}, err
}

type interruptedFile struct {
	vfs.File
	before func()
}

func (f interruptedFile) ReadAt(b []byte, at int64) (int, error) {
	f.before()
	return f.File.ReadAt(b, at)
}

// A reader of a running server's directory never reports damage, no matter at which moment the
// server appends, truncates, closes its store or reuses a segment.
func TestReadWhileInUse(t *testing.T) {
	fill := func(s *Store, n, size int) {
		for range n {
			must(t, store(s, size))
		}
	}
	for name, tt := range map[string]struct {
		server  func(*Store)
		allowed error
	}{
		"appends":   {func(s *Store) { fill(s, 3, 10) }, nil},
		"rolls":     {func(s *Store) { fill(s, 20, 500) }, nil},
		"truncates": {func(s *Store) { fill(s, 2, 10); must(t, s.DeleteRange(16, 17)); fill(s, 1, 10) }, nil},
		"closes":    {func(s *Store) { fill(s, 20, 500); must(t, s.Close()) }, nil},
		"recycles":  {func(s *Store) { must(t, s.DeleteRange(1, 14)); fill(s, 20, 500) }, wal.ErrChanged},
	} {
		for moment, calls := 0, 0; moment <= calls; moment++ {
			options := Options{Dir: t.TempDir(), SegmentSize: 4 << 10, NoSync: need.Size(true, false)}
			s := open1(t, options)
			fill(s, 15, 500)
			calls = 0
			reader, err := openStore(options, interrupted{before: func() {
				if calls++; calls == moment {
					tt.server(s)
				}
			}})
			if err == nil {
				err = errors.Join(reader.ReadLogs(reader.first, 15, func(*raft.Log) bool { return true }), reader.Close())
			} else {
				// The reader stopped early; raise the loop's bound so that later moments are tried
				// too.
				calls++
			}
			if err != nil && !errors.Is(err, tt.allowed) {
				t.Errorf("the server %s before call %d: %v", name, moment, err)
			}
		}
	}
}

// Compaction frees segments without waiting for another write.
func TestPrefixFreesSegments(t *testing.T) {
	dir := t.TempDir()
	s := open1(t, Options{Dir: dir, SegmentSize: 4 << 10, NoSync: true})
	for range 20 {
		must(t, store(s, 500))
	}
	must(t, s.DeleteRange(1, 19))
	s.dir.AwaitRemovals()
	if files, _ := filepath.Glob(filepath.Join(dir, "*"+wal.Suffix)); len(files) != 1 {
		t.Errorf("segments for one entry: %v", files)
	}
}
