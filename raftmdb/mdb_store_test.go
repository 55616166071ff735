//go:build cgo

package raftmdb

import (
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/vfs"
)

// openIn opens a store without flushes. It is closed at the end of the test.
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

func must(t testing.TB, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func TestValues(t *testing.T) {
	s := openNew(t)
	must(t,
		s.Set([]byte("bytes"), []byte("v")),
		s.Set([]byte("empty"), []byte{}),
		s.Set([]byte("nil"), nil),
		s.SetUint64([]byte("number"), 1<<40),
		s.Set([]byte("short"), []byte("1234567")))
	for _, tt := range []struct {
		key     string
		want    []byte
		wantErr error
	}{
		{"bytes", []byte("v"), nil},
		{"empty", nil, nil},
		{"nil", nil, nil},
		{"number", []byte("\x00\x00\x01\x00\x00\x00\x00\x00"), nil},
		{"missing", nil, ErrKeyNotFound},
		{"", nil, ErrKeyNotFound},
	} {
		got, err := s.Get([]byte(tt.key))
		if !reflect.DeepEqual(got, tt.want) || err != tt.wantErr {
			t.Errorf("Get(%s): %#v, %v, want %#v, %v", tt.key, got, err, tt.want, tt.wantErr)
		}
	}
	if n, err := s.GetUint64([]byte("number")); n != 1<<40 || err != nil {
		t.Errorf("got %d, %v", n, err)
	}
	if _, err := s.GetUint64([]byte("short")); err == nil || !strings.Contains(err.Error(), "7 bytes instead of 8") {
		t.Error(err)
	}
	for _, size := range []int{0, 512} {
		if err := s.Set(make([]byte, size), []byte("v")); err == nil || !strings.Contains(err.Error(), "must have 1 to 511") {
			t.Errorf("Set of a key of %d bytes: %v", size, err)
		}
	}
}

func TestSetAll(t *testing.T) {
	s := openNew(t)
	must(t, s.SetAll([]raft.StableValue{{Key: []byte("n"), Number: 5}, {Key: []byte("b"), Bytes: []byte("v")}}))
	// One value that cannot be stored: none is.
	if err := s.SetAll([]raft.StableValue{{Key: []byte("n"), Number: 6}, {Key: nil, Number: 7}}); err == nil {
		t.Error("an empty key is no error")
	}
	n, err1 := s.GetUint64([]byte("n"))
	b, err2 := s.Get([]byte("b"))
	if must(t, err1, err2); n != 5 || string(b) != "v" {
		t.Errorf("got %d, %q", n, b)
	}
}

func TestClosed(t *testing.T) {
	s := openNew(t)
	must(t, s.Close(), s.Close())
	_, errGet := s.Get([]byte("k"))
	_, errFirst := s.FirstIndex()
	_, errCommit := s.GetCommitIndex()
	for _, err := range []error{
		errGet, errFirst, errCommit, s.Set([]byte("k"), nil), s.SetAll(nil),
		s.GetLog(1, new(raft.Log)), s.StoreLogs(nil), s.DeleteRange(1, 2), s.ReadLogs(1, 2, nil),
	} {
		if err != ErrClosed {
			t.Errorf("got %v, want %v", err, ErrClosed)
		}
	}
}

// A caller that recovers from its own mistake finds the store as it was.
func TestPanic(t *testing.T) {
	s := openNew(t)
	func() {
		defer func() {
			if recover() == nil {
				t.Error("nil is an entry")
			}
		}()
		_ = s.StoreLogs([]*raft.Log{{Index: 1}, nil})
	}()
	must(t, s.StoreLogs(entries(1, 2, 1)))
	if got := contents(t, s); got != "1..2: 1@1 2@1" {
		t.Error(got)
	}
}

// What is acknowledged is on disk, and so are the names of the files before their store is used: a crash would
// take everything that was acknowledged since.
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

// The files are those of raft-mdb and the room that is kept, and nothing else is left.
func TestFiles(t *testing.T) {
	base := filepath.Join(t.TempDir(), "a", "b")
	s, err := NewMDBStore(base)
	must(t, err, s.StoreLogs(entries(1, 3, 1)), s.Close())
	names, err := filepath.Glob(base + "/*/*")
	must(t, err)
	if want := []string{s.dir.data(), filepath.Join(base, "mdb", "lock.mdb"), filepath.Join(base, "mdb", "reserve.tmp")}; !reflect.DeepEqual(names, want) {
		t.Errorf("there are %q, want %q", names, want)
	}
	if info, err := os.Stat(s.dir.data()); err != nil || info.Mode().Perm() != fileMode || info.Size() > 1<<20 {
		t.Errorf("%v, %v", info, err)
	}
}
