//go:build cgo

package raftmdb

import (
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/storetest"
	"github.com/hashicorp/raft/internal/vfs"
)

// openIn opens a store with fsync disabled. The store is closed at the end of the test.
func openIn(t testing.TB, base string) *MDBStore {
	t.Helper()
	s, err := open(base, 0, false)
	must(t, err)
	t.Cleanup(func() { s.Close() })
	return s
}

func openNew(t testing.TB) *MDBStore { return openIn(t, t.TempDir()) }

// reopen closes a store and opens it again.
func reopen(t testing.TB, s *MDBStore) *MDBStore {
	t.Helper()
	must(t, s.Close())
	return openIn(t, filepath.Dir(s.dir.path))
}

func TestValues(t *testing.T) {
	s := openNew(t)
	storetest.CheckValues(t, s, ErrKeyNotFound)
	for _, size := range []int{0, 512} {
		if err := s.Set(make([]byte, size), []byte("v")); err == nil || !strings.Contains(err.Error(), "must have 1 to 511") {
			t.Errorf("Set with a key of %d bytes returned %v, want an error that names the limits", size, err)
		}
	}
}

func TestSetAll(t *testing.T) {
	if storetest.CheckSetAll(t, openNew(t)) == nil {
		t.Error("SetAll accepted an empty key")
	}
}

func TestClosed(t *testing.T) {
	for i, err := range storetest.CallClosed(t, openNew(t)) {
		if err != ErrClosed {
			t.Errorf("call %d of a closed store returned %v, want ErrClosed", i, err)
		}
	}
}

// A store remains usable and unchanged after StoreLogs has panicked on a nil entry.
func TestPanic(t *testing.T) {
	s := openNew(t)
	func() {
		defer func() {
			if recover() == nil {
				t.Error("StoreLogs did not panic on a nil entry")
			}
		}()
		_ = s.StoreLogs([]*raft.Log{{Index: 1}, nil})
	}()
	must(t, s.StoreLogs(entries(1, 2, 1)))
	if got := contents(t, s); got != "1..2: 1@1 2@1" {
		t.Error(got)
	}
}

// A store flushes each transaction, and syncs its directories when it is opened. Without the
// directory sync, a crash could lose the files' directory entries, and thus all acknowledged
// writes.
func TestSyncs(t *testing.T) {
	var synced []string
	defer func(f func(string) error) { syncDir = f }(syncDir)
	syncDir = func(path string) error {
		synced = append(synced, path)
		return vfs.OS{}.SyncDir(path)
	}
	top := t.TempDir()
	base := filepath.Join(top, "base")
	for _, want := range [][]string{{top, base, filepath.Join(base, "mdb")}, {base, filepath.Join(base, "mdb")}} {
		synced = nil
		s, err := NewMDBStore(base)
		must(t, err)
		if !slices.Equal(synced, want) {
			t.Errorf("synced %q, want %q", synced, want)
		}
		if !s.env.flushes() {
			t.Error("transactions are not flushed")
		}
		must(t, s.Close())
	}
}

// A store creates only the two files of raft-mdb and the reserve file.
func TestFiles(t *testing.T) {
	base := filepath.Join(t.TempDir(), "a", "b")
	s, err := NewMDBStore(base)
	must(t, err, s.StoreLogs(entries(1, 3, 1)), s.Close())
	names, err := filepath.Glob(base + "/*/*")
	must(t, err)
	if want := []string{s.dir.data(), filepath.Join(base, "mdb", "lock.mdb"), filepath.Join(base, "mdb", "reserve.tmp")}; !reflect.DeepEqual(names, want) {
		t.Errorf("the files are %q, want %q", names, want)
	}
	if info, err := os.Stat(s.dir.data()); err != nil || info.Mode().Perm() != fileMode || info.Size() > 1<<20 {
		t.Errorf("the data file is %v, %v; want at most 1 MiB and the mode %v", info, err, os.FileMode(fileMode))
	}
}

// A store keeps to its directory when the working directory changes. As for the system, ".." leads
// to the parent of the real directory, and not to that of a symbolic link.
func TestRelativePath(t *testing.T) {
	top, link := t.TempDir(), filepath.Join(t.TempDir(), "link")
	must(t, os.Mkdir(filepath.Join(top, "work"), dirMode), os.Symlink(filepath.Join(top, "work"), link))
	t.Chdir(link)
	s, err := open("../base", 1<<20, false)
	must(t, err)
	defer s.Close()
	t.Chdir(t.TempDir())
	// This entry needs the reserve file and a larger map, and both are reached by their paths.
	must(t, s.StoreLog(&raft.Log{Index: 1, Term: 1, Data: make([]byte, 2<<20)}), s.Close())
	if last, err := openIn(t, filepath.Join(top, "base")).LastIndex(); last != 1 || err != nil {
		t.Errorf("the last index is %d, %v, want 1", last, err)
	}
}
