package raftwal

import (
	"errors"
	"io/fs"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/vfs"
	"github.com/hashicorp/raft/internal/wal"
)

// slowRemovals is a disk that takes a second to delete a segment.
type slowRemovals struct{ *crashtest.Disk }

func (d slowRemovals) Remove(name string) error {
	if filepath.Ext(name) == wal.Suffix {
		time.Sleep(time.Second)
	}
	return d.Disk.Remove(name)
}

// segmentsOn returns the number of segments on a disk, and fails the test if they have a gap.
func segmentsOn(t *testing.T, d vfs.FS) (count int) {
	entries, err := d.ReadDir(small.Dir)
	must(t, err)
	var names []string
	for _, e := range entries {
		if filepath.Ext(e.Name()) == wal.Suffix {
			names = append(names, filepath.Join(small.Dir, e.Name()))
		}
	}
	for number := uint64(1); len(names) > 0; number++ {
		if wal.SegmentName(small.Dir, number) == names[0] {
			names, count = names[1:], count+1
		} else if count > 0 {
			t.Fatalf("segment %d is missing before %s", number, names[0])
		}
	}
	return count
}

// withRemovals runs a test on a store that has just given up most of its segments.
func withRemovals(t *testing.T, test func(*testing.T, *Store, slowRemovals)) {
	synctest.Test(t, func(t *testing.T) {
		d := slowRemovals{newDisk().Disk}
		s, err := openStore(small, d)
		must(t, err)
		defer s.Close()
		for range 20 {
			must(t, store(s, 1500))
		}
		began := time.Now()
		must(t, s.DeleteRange(1, 17))
		must(t, store(s, 1))
		if took := time.Since(began); took > 0 {
			t.Errorf("the writer has waited %v for removals", took)
		}
		test(t, s, d)
	})
}

func TestWhatWaitsForRemovals(t *testing.T) {
	for name, call := range map[string]func(*Store, slowRemovals) error{
		"Close":        func(s *Store, _ slowRemovals) error { return s.Close() },
		"SyncRemovals": func(s *Store, _ slowRemovals) error { return logFiles{s}.SyncRemovals() },
		"a write on a full disk": func(s *Store, d slowRemovals) error {
			failures := []error{syscall.ENOSPC}
			d.SetBefore(func(op, _ string) (err error) {
				if op == "write" && len(failures) > 0 {
					err, failures = failures[0], failures[1:]
				}
				return err
			})
			return store(s, 1)
		},
	} {
		withRemovals(t, func(t *testing.T, s *Store, d slowRemovals) {
			must(t, call(s, d))
			if count := segmentsOn(t, d); count != len(s.segments) {
				t.Errorf("after %s the disk has %d segments, and the log %d", name, count, len(s.segments))
			}
		})
	}
}

// New segments use up the spare file meanwhile, and further compactions could provide another.
func TestCrashDuringRemovals(t *testing.T) {
	withRemovals(t, func(t *testing.T, s *Store, d slowRemovals) {
		time.Sleep(time.Second / 2)
		for range 10 {
			must(t, store(s, 1500))
			must(t, s.DeleteRange(s.first, s.first))
			segmentsOn(t, d)
			for _, crashed := range slices.Concat(d.Crashes(4, 1), []*crashtest.Disk{d.Crash(crashtest.Everything)}) {
				again, err := openStore(small, crashed)
				must(t, err)
				must(t, store(again, 1))
				checkEntries(t, again, s.last()+1)
				must(t, again.Close())
				if count := segmentsOn(t, crashed); count > len(s.segments)+2 {
					t.Errorf("%d segments are left after a crash, and the log has %d", count, len(s.segments))
				}
			}
			time.Sleep(time.Second)
		}
	})
}

// A failed removal holds up the later ones, and the next compaction makes up for all of them.
func TestFailedRemovalIsRetried(t *testing.T) {
	d := newDisk().Disk
	s, err := openStore(small, d)
	must(t, err)
	defer s.Close()
	for range 20 {
		must(t, store(s, 1500))
	}
	d.SetBefore(func(op, path string) error {
		return map[string]error{"remove " + wal.SegmentName(small.Dir, 3): syscall.ENOSPC}[op+" "+path]
	})
	must(t, s.DeleteRange(1, 12))
	if err := (logFiles{s}).SyncRemovals(); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("SyncRemovals returned %v, although a segment is left", err)
	}
	segmentsOn(t, d)
	d.SetBefore(func(_, _ string) error { return nil })
	must(t, s.DeleteRange(13, 18))
	logFiles{s}.AwaitRemovals()
	if count := segmentsOn(t, d); count != len(s.segments) {
		t.Errorf("the disk has %d segments, and the log %d", count, len(s.segments))
	}
}

// The file that is kept for the next segment can still be freed after a failure to use or remove it.
func TestSpareIsFreedAfterAFailure(t *testing.T) {
	for _, failing := range []string{"open", "remove"} {
		d := newDisk().Disk
		s, err := openStore(small, d)
		must(t, err)
		for range 6 {
			must(t, store(s, 1500))
		}
		must(t, s.DeleteRange(1, 4))
		spare := filepath.Join(small.Dir, "spare"+wal.TmpSuffix)
		hasFailed := false
		d.SetBefore(func(op, path string) error {
			if op != failing || path != spare {
				return nil
			}
			hasFailed = true
			return syscall.EMFILE
		})
		if failing == "open" {
			_ = s.roll(nil) // fails
		}
		s.dir.FreeRetired()
		d.SetBefore(func(_, _ string) error { return nil })
		s.dir.FreeRetired()
		if err := d.Remove(spare); !hasFailed || !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s has failed: %v; removing the file returns %v, but it should be gone", failing, hasFailed, err)
		}
		must(t, s.Close())
	}
}
