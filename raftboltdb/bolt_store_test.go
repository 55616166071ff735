package raftboltdb

import (
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft/internal/testkit/storetest"
	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

// open opens a store that is closed at the end of the test.
func open(t testing.TB, options Options) *BoltStore {
	t.Helper()
	s, err := New(options)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	return s
}

// openNew opens a store in a file of its own.
func openNew(t testing.TB) *BoltStore {
	return open(t, Options{Path: filepath.Join(t.TempDir(), "raft.db")})
}

// closeStore closes a store and returns the name of its file.
func closeStore(t testing.TB, s *BoltStore) string {
	t.Helper()
	path := s.db.Path()
	must(t, s.Close())
	return path
}

// copyFile returns the name of a copy of a file.
func copyFile(t testing.TB, path string) string {
	t.Helper()
	b, err := os.ReadFile(path)
	must(t, err)
	dst := filepath.Join(t.TempDir(), "copy.db")
	must(t, os.WriteFile(dst, b, 0o600))
	return dst
}

func TestValues(t *testing.T) {
	s := openNew(t)
	storetest.CheckValues(t, s, ErrKeyNotFound)
	must(t, s.Set([]byte("long"), []byte("\x00\x00\x00\x00\x00\x00\x00\x07more")))
	if n, err := s.GetUint64([]byte("long")); n != 7 || err != nil {
		t.Errorf("GetUint64 of a value with more than 8 bytes returned %d, %v, want 7", n, err)
	}
	if _, err := s.GetUint64([]byte("missing")); err != ErrKeyNotFound {
		t.Errorf("GetUint64 of a missing key returned %v, want exactly ErrKeyNotFound", err)
	}
	if err := s.Set(nil, []byte("v")); !errors.Is(err, bolterrors.ErrKeyRequired) {
		t.Errorf("Set with an empty key returned %v, want ErrKeyRequired", err)
	}
}

func TestSetAll(t *testing.T) {
	if err := storetest.CheckSetAll(t, openNew(t)); !errors.Is(err, bolterrors.ErrKeyRequired) {
		t.Errorf("SetAll with an empty key returned %v, want ErrKeyRequired", err)
	}
}

func TestClosed(t *testing.T) {
	for i, err := range storetest.CallClosed(t, openNew(t)) {
		if !errors.Is(err, bolterrors.ErrDatabaseNotOpen) {
			t.Errorf("call %d of a closed store returned %v, want ErrDatabaseNotOpen", i, err)
		}
	}
}

func TestOptions(t *testing.T) {
	custom := bbolt.Options{Timeout: time.Second, FreelistType: bbolt.FreelistArrayType, NoSync: true, PageSize: 8192}
	plain := bbolt.Options{}
	for _, tt := range []struct {
		name           string
		given          *bbolt.Options
		freelist       bbolt.FreelistType
		noFreelistSync bool
		pageSize       int
	}{
		{"ours", nil, bbolt.FreelistMapType, true, os.Getpagesize()},
		{"the caller's", &custom, bbolt.FreelistArrayType, false, 8192},
		{"the caller's, nothing set", &plain, bbolt.FreelistMapType, false, os.Getpagesize()},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var before bbolt.Options
			if tt.given != nil {
				before = *tt.given
			}
			s := open(t, Options{Path: filepath.Join(t.TempDir(), "raft.db"), BoltOptions: tt.given})
			if s.db.FreelistType != tt.freelist || s.db.NoFreelistSync != tt.noFreelistSync || s.db.Info().PageSize != tt.pageSize {
				t.Errorf("unexpected options: FreelistType %s, NoFreelistSync %v, PageSize %d", s.db.FreelistType, s.db.NoFreelistSync, s.db.Info().PageSize)
			}
			if s.db.NoSync {
				t.Error("writes are not synced, though Options.NoSync is not set")
			}
			if tt.given != nil && !reflect.DeepEqual(*tt.given, before) {
				t.Errorf("the caller's options became %v", tt.given)
			}
		})
	}
	if s := open(t, Options{Path: filepath.Join(t.TempDir(), "raft.db"), NoSync: true}); !s.db.NoSync {
		t.Error("Options.NoSync has no effect")
	} else {
		must(t, s.Sync())
	}
}

// A new store has a small file, because its large memory map takes no disk space.
func TestNewFile(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("on Windows bbolt makes the file as large as its mapping")
	}
	s := openNew(t)
	must(t, s.StoreLogs(entries(1, 100, 1)))
	info, err := os.Stat(s.db.Path())
	must(t, err)
	if info.Mode().Perm() != 0o600 || info.Size() > 2*growStep {
		t.Errorf("the file has mode %v and %d bytes, want a small file with mode 0600", info.Mode(), info.Size())
	}
}

func TestReadOnly(t *testing.T) {
	s := openNew(t)
	must(t, s.StoreLogs(entries(1, 3, 1)))
	ro := open(t, Options{Path: closeStore(t, s), BoltOptions: &bbolt.Options{ReadOnly: true}})
	if last, err := ro.LastIndex(); last != 3 || err != nil {
		t.Errorf("the last index is %d, %v, want 3", last, err)
	}
	if err := ro.StoreLogs(entries(4, 4, 1)); !errors.Is(err, bolterrors.ErrDatabaseReadOnly) {
		t.Errorf("StoreLogs on a read-only store returned %v, want ErrDatabaseReadOnly", err)
	}

	other := filepath.Join(t.TempDir(), "other.db")
	db, err := bbolt.Open(other, 0o600, nil)
	must(t, err, db.Close())
	if _, err := New(Options{Path: other, BoltOptions: &bbolt.Options{ReadOnly: true}}); err == nil || !strings.Contains(err.Error(), "no bucket logs") {
		t.Errorf("opening another program's file read-only returned %v, want an error about the missing bucket", err)
	}
}

func TestLockTimeoutIsNotWrapped(t *testing.T) {
	s := openNew(t)
	_, err := New(Options{Path: s.db.Path(), BoltOptions: &bbolt.Options{Timeout: time.Millisecond}})
	if err != bolterrors.ErrTimeout {
		t.Errorf("got %v, want exactly bbolt's timeout", err)
	}
}

// If a service is started twice, the second process must not hang silently on the store's file
// lock. Even if no timeout is configured, every way of opening a locked file returns an error that
// names the file.
func TestFileInUse(t *testing.T) {
	path := openNew(t).db.Path()
	for name, open := range map[string]func() (*BoltStore, error){
		"NewBoltStore": func() (*BoltStore, error) { return NewBoltStore(path) },
		"BoltOptions":  func() (*BoltStore, error) { return New(Options{Path: path, BoltOptions: new(bbolt.Options)}) },
		"read-only": func() (*BoltStore, error) {
			return New(Options{Path: path, BoltOptions: &bbolt.Options{ReadOnly: true}})
		},
		"MigrateToV2": func() (*BoltStore, error) { return MigrateToV2(path, filepath.Join(t.TempDir(), "copy")) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				failed := make(chan error, 1)
				go func() {
					_, err := open()
					failed <- err
				}()
				select {
				case err := <-failed:
					if !errors.Is(err, bolterrors.ErrTimeout) || !strings.Contains(err.Error(), path) {
						t.Error(err)
					}
				case <-time.After(time.Minute):
					t.Fatal("opening the locked file still blocks after a minute")
				}
			})
		})
	}
}

func TestOpenFails(t *testing.T) {
	if _, err := NewBoltStore(filepath.Join(t.TempDir(), "missing", "raft.db")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("opening a store in a missing directory returned %v, want ErrNotExist", err)
	}
}

func TestMissingDirectoryIsExplained(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "missing")
	if _, err := NewBoltStore(filepath.Join(dir, "raft.db")); !os.IsNotExist(err) || !strings.Contains(err.Error(), "create the directory "+dir+" first") {
		t.Error(err)
	}
}
