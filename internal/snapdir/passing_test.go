package snapdir

import (
	"errors"
	"io/fs"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/vfs"
)

// This file tests that the store remembers no error whose cause is gone.

// shortDisk is a disk on which chosen operations fail for a lack of descriptors.
type shortDisk struct {
	*crashtest.Disk
	fails func(op, name string) bool // may be nil
}

func (d *shortDisk) before(op, path string) error {
	if d.fails != nil && d.fails(op, filepath.Base(path)) {
		return &fs.PathError{Op: op, Path: path, Err: syscall.EMFILE}
	}
	return nil
}

func (d *shortDisk) SyncDir(dir string) error {
	if err := d.before("opendir", dir); err != nil {
		return err
	}
	return d.Disk.SyncDir(dir)
}

func openOn(t *testing.T, fsys vfs.FS) *Store {
	s := new(Store)
	must(t, s.Init(fsys, "/data", 2, Members{}, hclog.NewNullLogger()))
	return s
}

func openShort(t *testing.T) (*Store, *shortDisk) {
	d := &shortDisk{Disk: crashtest.NewDisk()}
	d.Before = d.before
	return openOn(t, d), d
}

// written returns a sink with five bytes.
func written(t *testing.T, s *Store, index uint64) *Sink {
	sink, err := s.Create(Meta{Version: 1, Index: index, Term: 1})
	must(t, err)
	_, err = sink.Write([]byte("state"))
	must(t, err)
	return &sink
}

func finished(t *testing.T, s *Store, index uint64) string {
	sink := written(t, s, index)
	must(t, sink.Finish())
	return sink.ID()
}

func checkNames(t *testing.T, s *Store, want ...string) {
	t.Helper()
	entries, err := s.fs.ReadDir(s.Dir)
	must(t, err)
	if !slices.EqualFunc(entries, want, func(e fs.DirEntry, name string) bool { return e.Name() == name }) {
		t.Errorf("the directory has %v, want %v", entries, want)
	}
}

// A directory that could not be opened has had no failed fsync. The failed snapshot keeps its files
// for as long as a crash may give it its final name again.
func TestSnapshotAfterDirectoryWasNotOpened(t *testing.T) {
	s, d := openShort(t)
	d.fails = func(op, name string) bool { return op == "opendir" && name == snapshotsDir }
	if written(t, s, 1).Finish() == nil {
		t.Fatal("a snapshot was finished without a sync of its name")
	}
	for _, crashed := range d.Crashes(100, 1) {
		again := openOn(t, crashed)
		if broken := again.Unlisted(); len(broken) > 0 {
			t.Fatalf("a crash leaves a part of %s", broken[0].ID)
		}
		all, err := again.List()
		must(t, err)
		for _, meta := range all {
			must(t, again.checkFiles(meta.ID))
		}
	}
	d.fails = nil
	checkNames(t, s, finished(t, s, 2))
}

// A node must neither use nor ignore a snapshot that is listed, but may not survive a crash.
func TestSnapshotThatIsNeitherSyncedNorTakenBack(t *testing.T) {
	s, d := openShort(t)
	sink := written(t, s, 1)
	d.fails = func(op, name string) bool {
		return op == "opendir" && name == snapshotsDir || op == "rename" && name == sink.ID()
	}
	if err := sink.Finish(); !vfs.IsBroken(err) {
		t.Errorf("Finish returned %v, which does not stop a node", err)
	}
}

func TestDirectoryThatIsMadeAgainBecomesDurable(t *testing.T) {
	s, d := openShort(t)
	must(t, errors.Join(d.RemoveAll(s.Dir), d.SyncDir("/data")))
	d.fails = func(op, name string) bool { return op == "opendir" && name == "data" }
	if _, err := s.Create(Meta{}); err == nil {
		t.Fatal("a snapshot was begun in a directory that is not durable")
	}
	d.fails = nil
	id := finished(t, s, 1)
	checkNames(t, openOn(t, d.Crash(crashtest.Nothing)), id)
}

func TestPruningIsRetried(t *testing.T) {
	for _, failing := range [][2]string{{"readdir", snapshotsDir}, {"open", metaName}, {"open", stateName}, {"rename"}, {"opendir"}, {"remove"}} {
		t.Run(failing[0]+" "+failing[1], func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, d := openShort(t)
				finished(t, s, 1)
				base := finished(t, s, 2)
				d.fails = func(op, name string) bool { return op == failing[0] && (failing[1] == "" || name == failing[1]) }
				s.RemoveOlderThan(base, nil)
				d.fails = nil
				if s.RemoveOlderThan(base, nil) {
					t.Error("the attempt was repeated without a pause")
				}
				time.Sleep(time.Minute)
				s.RemoveOlderThan(base, nil)
				checkNames(t, s, base)
				if time.Sleep(time.Minute); s.IsPruningDue(base) {
					t.Error("pruning is due again after a success")
				}
			})
		})
	}
}

// A node asks for the size of its base once, and plans its disk space by the answer.
func TestSizeOfUnreadableSnapshot(t *testing.T) {
	s, d := openShort(t)
	id := finished(t, s, 1)
	restarted := openOn(t, d)
	_, err := restarted.List()
	must(t, err)
	d.fails = func(op, _ string) bool { return op == "open" }
	if a, b := s.SizeOf(id), restarted.SizeOf(id); a != 5 || b != 5 {
		t.Errorf("the size is %d, and %d after a restart, want 5", a, b)
	}
}

func TestUnreadableFlagIsNotAbsent(t *testing.T) {
	s, d := openShort(t)
	first, second := finished(t, s, 1), finished(t, s, 2)
	flagged := written(t, s, 3)
	must(t, flagged.FinishFlagged())
	d.fails = func(op, name string) bool { return op == "open" && name == unfinishedName }
	must(t, s.Reap(""))
	checkNames(t, s, first, second, flagged.ID())
}
