package sharedlog

import (
	"bytes"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/leaks"
	"github.com/hashicorp/raft/internal/vfs"
)

func TestMain(m *testing.M) { leaks.Main(m) }

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func open(t testing.TB, dir string, options Options) *Log {
	t.Helper()
	l, err := Open(dir, options)
	must(t, err)
	t.Cleanup(func() { _ = l.Close() })
	return l
}

// small returns options with the smallest allowed segment size.
func small(fsys vfs.FS) Options { return Options{FS: fsys, SegmentSize: minSegmentSize} }

func storeOf(t testing.TB, l *Log, name string) *Store {
	t.Helper()
	s, err := l.Store(name)
	must(t, err)
	return s
}

// entry returns a log entry with size bytes of data. The data is derived from the group's name and
// the index.
func entry(s *Store, index uint64, size int) *raft.Log {
	word := fmt.Appendf(nil, "%s/%d.", s.group.name, index)
	return &raft.Log{Index: index, Term: 1, Data: bytes.Repeat(word, size/len(word)+1)[:size]}
}

// add appends one entry with size bytes of data to a group's log.
func add(s *Store, size int) error {
	last, _ := s.LastIndex()
	return s.StoreLog(entry(s, last+1, size))
}

// compact deletes all entries but the last.
func compact(s *Store) error {
	last, _ := s.LastIndex()
	return s.DeleteRange(1, last-1)
}

// churn writes and deletes about n segments' worth of entries, and waits until the log has finished
// cleaning.
func churn(t testing.TB, s *Store, n int) {
	t.Helper()
	for range 4 * n {
		must(t, add(s, int(s.log.options.SegmentSize/5)))
		s.log.waitIdle()
		must(t, compact(s))
		s.log.waitIdle()
	}
}

// checkLog checks that a log written by add ends with last and can be read.
func checkLog(t testing.TB, s *Store, last uint64) {
	t.Helper()
	first, _ := s.FirstIndex()
	if got, _ := s.LastIndex(); got != last {
		t.Errorf("group %s ends with %d, want %d", s.group.name, got, last)
	}
	err := s.ReadLogs(first, last, func(e *raft.Log) bool {
		if !bytes.Equal(e.Data, entry(s, e.Index, len(e.Data)).Data) {
			t.Errorf("entry %d of group %s is %q", e.Index, s.group.name, e.Data)
		}
		return true
	})
	if err != nil {
		t.Errorf("group %s: %v", s.group.name, err)
	}
}

// isChange reports whether an operation of a crashtest.Disk changes something or makes it durable.
func isChange(op string) bool {
	return !slices.Contains([]string{"open", "readdir", "read", "stat", "close"}, op)
}

// quickFS is a file system without fsync. While the channel gate is set, each Sync of a segment
// blocks until it receives from gate.
type quickFS struct {
	vfs.FS
	gate atomic.Pointer[chan struct{}]
}

func (q *quickFS) hold() chan struct{} {
	gate := make(chan struct{})
	q.gate.Store(&gate)
	return gate
}

func (q *quickFS) SyncDir(string) error { return nil }
func (q *quickFS) Reload(string) error  { return nil }

func (q *quickFS) Create(name string) (vfs.File, error) {
	f, err := q.FS.Create(name)
	return quickFile{f, q}, err
}

func (q *quickFS) OpenReadWrite(name string) (vfs.File, error) {
	f, err := q.FS.OpenReadWrite(name)
	return quickFile{f, q}, err
}

type quickFile struct {
	vfs.File
	fs *quickFS
}

func (f quickFile) Sync() error {
	if gate := f.fs.gate.Load(); gate != nil {
		<-*gate
	}
	return nil
}
