package raftboltdb

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/testkit/storetest"
	"github.com/hashicorp/raft/internal/vfs"
	"go.etcd.io/bbolt"
)

// This file tests crashes of the machine. Whichever of the unsynced writes survive, the store must
// open, keep every acknowledged call, and keep either all or none of the interrupted call.

// few is the default number of crash states that are tried for each call and each kind of crash.
const few = 4

// stateOf formats the log and the stable values of a store.
func stateOf(s *BoltStore) (string, error) {
	state, err := storetest.LogState(s)
	if err != nil {
		return "", err
	}
	err = s.db.View(func(tx *bbolt.Tx) error {
		return tx.Bucket(bucketConf).ForEach(func(k, v []byte) error {
			state += fmt.Sprintf(" %s=%x", k, v)
			return nil
		})
	})
	return state, err
}

// reopen writes the image to path, opens a store on that file, and passes the store to look. A
// panic is returned as an error.
func reopen(path string, i crashtest.Image, look func(*BoltStore) error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("panic: %v", p)
		}
	}()
	if err := i.WriteFile(path); err != nil {
		return err
	}
	s, err := New(Options{Path: path, NoSync: true})
	if err != nil {
		return err
	}
	return errors.Join(look(s), s.Close())
}

// checkPages runs bbolt's consistency check, which verifies that each page is either used once or
// free.
func checkPages(s *BoltStore) error {
	return s.db.View(func(tx *bbolt.Tx) error {
		var errs []error
		for err := range tx.Check() {
			errs = append(errs, err)
		}
		return errors.Join(errs...)
	})
}

// newExplorer returns a storetest.Explorer that also simulates a second crash, while the store is
// being reopened after the first crash. The second crash must not change the store's state.
func newExplorer(t *testing.T) *storetest.Explorer {
	x, path := &storetest.Explorer{Tally: crashtest.Tally{}}, filepath.Join(t.TempDir(), "crashed.db")
	x.Load = func(image crashtest.Image) (state string, err error) {
		err = reopen(path, image, func(s *BoltStore) (err error) {
			if state, err = stateOf(s); err != nil {
				return err
			}
			return checkPages(s)
		})
		return state, err
	}
	x.Again = func(first crashtest.Crash, seed uint64) (wrong []error) {
		var state string
		var opened crashtest.Image
		err := reopen(path, first.Image, func(s *BoltStore) error {
			var err1, err2 error
			state, err1 = stateOf(s)
			opened, err2 = crashtest.ReadImage(path)
			return errors.Join(err1, err2)
		})
		if err != nil {
			return []error{err}
		}
		for _, err := range x.Try(crashtest.BoltCrashes(first.Image, opened, 4, seed), state) {
			wrong = append(wrong, fmt.Errorf("%s, second crash: %w", first.Kind, err))
		}
		return wrong
	}
	return x
}

// capture returns the present state of a store and the content of its file.
func capture(t *testing.T, s *BoltStore) (string, crashtest.Image) {
	t.Helper()
	state, err1 := stateOf(s)
	image, err2 := crashtest.ReadImage(s.db.Path())
	must(t, err1, err2)
	return state, image
}

// A crash during a call keeps either all of that call or none of it, and keeps all earlier calls.
func TestCrash(t *testing.T) {
	for _, tt := range []struct {
		name    string
		options *bbolt.Options
	}{
		{"our options", nil},
		{"a free list on disk", &bbolt.Options{}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			x := newExplorer(t)
			for seed := range uint64(crashtest.Limit(few)+few-1) / few {
				s := open(t, Options{Path: filepath.Join(t.TempDir(), "raft.db"), BoltOptions: tt.options})
				state, image := capture(t, s)
				if wrong := x.Try(crashtest.BoltCrashes(newBoltImage(t), image, crashtest.Limit(few), seed), state); len(wrong) > 0 {
					t.Fatalf("a crash during the first opening: %v", wrong[0])
				}
				x.CheckSteps(t, s, seed, need.Size[uint64](5, 20), crashtest.Limit(few), func() (string, crashtest.Image) { return capture(t, s) })
			}
			t.Log("crash states:", x.Tally)
		})
	}
}

// The store survives a crash while its file grows to hold a large entry.
func TestCrashInGrowth(t *testing.T) {
	need.Slow(t)
	x := newExplorer(t)
	s := openNew(t)
	before, beforeImage := capture(t, s)
	must(t, s.StoreLog(&raft.Log{Index: 1, Term: 1, Data: bytes.Repeat([]byte("x"), growStep)}))
	state, image := capture(t, s)
	if image.Size == beforeImage.Size {
		t.Fatal("the large entry did not make the file grow")
	}
	if wrong := x.Try(crashtest.BoltCrashes(beforeImage, image, crashtest.Limit(few), 1), before, state); len(wrong) > 0 {
		t.Error(wrong[0])
	}
	t.Log("crash states:", x.Tally)
}

// The simulated crashes are able to find bugs: if a store does not sync its writes, the test
// reports lost data and damaged files.
func TestCrashFindsMissingFlush(t *testing.T) {
	s := open(t, Options{Path: filepath.Join(t.TempDir(), "raft.db"), NoSync: true, BoltOptions: &bbolt.Options{}})
	must(t, s.Sync())
	w := &storetest.Workload{Rand: rand.New(rand.NewPCG(1, 1)), Store: s, Term: 1}
	_, synced := capture(t, s)
	for range 10 {
		_, err := w.Step()
		must(t, err)
	}
	acked, image := capture(t, s)
	x := newExplorer(t)
	if wrong := x.Try([]crashtest.Crash{{Kind: "nothing", Image: synced}}, acked); len(wrong) != 1 {
		t.Error("the explorer did not notice that unsynced calls were lost")
	}
	wrong := x.Try(crashtest.UnflushedCrashes(synced, image, crashtest.Limit(few), 1), acked)
	if text := errors.Join(wrong...).Error(); strings.Contains(text, "panic: ") || !strings.Contains(text, "is damaged: ") || !strings.Contains(text, "has\n") {
		t.Errorf("among the crashes %v, want reports of damage and no panic; got: %s", x.Tally, text)
	}
}

// The simulated crashes are able to find bugs: if a meta page reaches the disk before the pages
// that it points to, the test reports the file as damaged.
func TestCrashFindsMetaFirst(t *testing.T) {
	s := open(t, Options{Path: filepath.Join(t.TempDir(), "raft.db"), BoltOptions: &bbolt.Options{}})
	w := &storetest.Workload{Rand: rand.New(rand.NewPCG(2, 2)), Store: s, Term: 1}
	must(t, w.Append(1, 9))
	before, beforeImage := capture(t, s)
	must(t, s.DeleteRange(1, 5))
	after, image := capture(t, s)
	x := newExplorer(t)
	wrong := x.Try(crashtest.UnflushedCrashes(beforeImage, image, 2, 1), before, after)
	alone := func(err error) bool { return strings.HasPrefix(err.Error(), "one page alone: ") }
	if i := slices.IndexFunc(wrong, alone); i < 0 {
		t.Errorf("among the crashes %v, the explorer reported %d, but none in which one page alone was written", x.Tally, len(wrong))
	}
}

// newBoltImage returns the content of a file that bbolt has just created.
func newBoltImage(t *testing.T) crashtest.Image {
	t.Helper()
	path := filepath.Join(t.TempDir(), "new.db")
	db, err := bbolt.Open(path, fileMode, nil)
	must(t, err, db.Close())
	i, err := crashtest.ReadImage(path)
	must(t, err)
	return i
}

// A crash during the creation of a store leaves only a temporary file. The next opening replaces
// that file with an empty store.
func TestCrashInCreation(t *testing.T) {
	tally := crashtest.Tally{}
	for _, c := range crashtest.UnflushedCrashes(crashtest.Image{}, newBoltImage(t), crashtest.Limit(8*few), 1) {
		tally[c.Kind]++
		dir := t.TempDir()
		path := filepath.Join(dir, "raft.db")
		must(t, c.Image.WriteFile(path+unfinished))
		s, err := New(Options{Path: path, NoSync: true})
		if err != nil {
			t.Fatalf("%s: %v", c.Kind, err)
		}
		if got := contents(t, s); got != "0..0: " {
			t.Errorf("%s: the new store has the log %s, want an empty log", c.Kind, got)
		}
		must(t, s.Close())
		if entries, err := os.ReadDir(dir); err != nil || len(entries) != 1 {
			t.Errorf("%s: the directory has %v, %v; want only the store's file", c.Kind, entries, err)
		}
	}
	t.Log("crash states:", tally)
}

// This test shows why a store is created under a temporary name: under the final name, a crash
// during the creation could leave a damaged file.
func TestCrashFindsCreationInPlace(t *testing.T) {
	x := newExplorer(t)
	wrong := x.Try(crashtest.UnflushedCrashes(crashtest.Image{}, newBoltImage(t), crashtest.Limit(8*few), 1), "log 0..0 commit 0:")
	if text := errors.Join(wrong...).Error(); strings.Contains(text, "panic: ") || !strings.Contains(text, "is damaged: ") {
		t.Errorf("among the crashes %v, want reports of damage and no panic; got: %s", x.Tally, text)
	}
}

// openLog is a logger for bbolt that calls a function whenever bbolt opens a file.
type openLog struct {
	bbolt.Logger
	opened func(path string)
}

func (l openLog) Infof(format string, args ...any) {
	if path, ok := args[0].(string); ok && strings.HasPrefix(format, "Opening db file") {
		l.opened(path)
	}
}
func (openLog) Debugf(string, ...any) {}

// A new file is complete before it gets its final name.
func TestCreationIsNotInPlace(t *testing.T) {
	path := filepath.Join(t.TempDir(), "raft.db")
	var sizes []int64
	log := openLog{opened: func(name string) {
		if name != path {
			return
		}
		info, err := os.Stat(path)
		must(t, err)
		sizes = append(sizes, info.Size())
	}}
	open(t, Options{Path: path, BoltOptions: &bbolt.Options{Logger: log}})
	if want := newBoltImage(t).Size; len(sizes) != 1 || sizes[0] != want {
		t.Errorf("when bbolt opened the file it had %v bytes, want %d", sizes, want)
	}
}

// MigrateToV2 replaces the partial copy that a crash has left.
func TestMigrateToV2AfterCrash(t *testing.T) {
	src := openNew(t)
	must(t, src.StoreLogs(entries(1, 30, 2)))
	want := contents(t, src)
	source, dst := closeStore(t, src), filepath.Join(t.TempDir(), "new.db")
	must(t, os.WriteFile(dst+unfinished, []byte("half a copy"), fileMode))
	s, err := MigrateToV2(source, dst)
	must(t, err)
	defer s.Close()
	if got := contents(t, s); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	if left, err := os.ReadDir(filepath.Dir(dst)); err != nil || len(left) != 1 {
		t.Errorf("the directory has %v, %v; want only the new file", left, err)
	}
}

// Opening a store syncs its directory. Otherwise a crash could lose the file's name, and with it
// all acknowledged writes.
func TestNameIsSynced(t *testing.T) {
	var synced []string
	defer func(f func(string) error) { syncDir = f }(syncDir)
	syncDir = func(path string) error {
		synced = append(synced, path)
		return vfs.OS{}.SyncDir(path)
	}
	dir, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	// The second opening syncs too, because the creator of the file may have crashed before its
	// sync.
	for range 2 {
		synced = nil
		s, err := NewBoltStore(filepath.Join(dir, "raft.db"))
		if err != nil {
			t.Fatal(err)
		}
		if len(synced) != 1 || synced[0] != dir {
			t.Errorf("synced %q, want %q", synced, dir)
		}
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	}
}

// A crash during the deletion of the whole log leaves all entries or none.
func TestCrashInEmptying(t *testing.T) {
	x := newExplorer(t)
	s := openNew(t)
	w := &storetest.Workload{Rand: rand.New(rand.NewPCG(3, 3)), Store: s, Term: 1}
	must(t, s.SetUint64([]byte("CurrentTerm"), 1), w.Append(1, 20))
	before, beforeImage := capture(t, s)
	must(t, s.DeleteRange(1, 20))
	state, image := capture(t, s)
	if wrong := x.Try(crashtest.BoltCrashes(beforeImage, image, crashtest.Limit(few), 1), before, state); len(wrong) > 0 {
		t.Error(wrong[0])
	}
}
