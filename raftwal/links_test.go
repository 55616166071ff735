package raftwal

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/storetest"
	"github.com/hashicorp/raft/internal/wal"
)

const linkedSegmentSize, linkedEntries = 4 << 10, 10

// appendKiB appends n entries of one KiB.
func appendKiB(t *testing.T, s *Store, n int) {
	t.Helper()
	for range n {
		last, _ := s.LastIndex()
		must(t, s.StoreLog(&raft.Log{Index: last + 1, Term: 1, Data: make([]byte, 1<<10)}))
	}
}

// closedLog returns the directory of a closed log with several segments, and its last segment.
func closedLog(t *testing.T) (dir, last string) {
	dir = t.TempDir()
	s := open1(t, Options{Dir: dir, SegmentSize: linkedSegmentSize})
	appendKiB(t, s, linkedEntries)
	last = s.active().Name
	must(t, s.Close())
	return dir, last
}

// A store changes no file of a copy that was made with hard links, however its last process ended.
func TestCopyByHardLinksStaysWhole(t *testing.T) {
	for name, leave := range map[string]func(dir, last string) error{
		"closed": func(_, _ string) error { return nil },
		"torn tail": func(_, last string) error {
			b, err := os.ReadFile(last)
			return errors.Join(err, os.WriteFile(last, append(b, "the start of a record"...), 0o600))
		},
		"damaged mark":  func(dir, _ string) error { return os.Truncate(filepath.Join(dir, wal.MarkName), 7) },
		"used reserve":  func(dir, _ string) error { return os.Truncate(filepath.Join(dir, reserveName), 7) },
		"empty reserve": func(dir, _ string) error { return os.Truncate(filepath.Join(dir, reserveName), 0) },
		"temporary files": func(dir, _ string) (err error) {
			for _, name := range []string{"spare", "next", wal.MarkName} {
				err = errors.Join(err, os.WriteFile(filepath.Join(dir, name+wal.TmpSuffix), []byte(name), 0o600))
			}
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir, last := closedLog(t)
			must(t, leave(dir, last))
			copied := storetest.CopyByLinks(t, dir)
			checkCopy := storetest.WatchFiles(t, copied)
			options := Options{Dir: dir, SegmentSize: linkedSegmentSize}
			must(t, open1(t, options).Close())
			s := open1(t, options)
			must(t, s.SetUint64([]byte("CurrentTerm"), 2))
			must(t, s.Close())
			s = open1(t, options)
			for i := range uint64(3) {
				must(t, s.DeleteRange(1, (i+1)*linkedEntries-1))
				appendKiB(t, s, linkedEntries)
			}
			s.reserve.GiveSome(1)
			must(t, s.Close())
			checkCopy()

			for dir, want := range map[string]uint64{copied: linkedEntries, dir: 4 * linkedEntries} {
				s := open1(t, Options{Dir: dir})
				if last, _ := s.LastIndex(); last != want {
					t.Errorf("%s ends with entry %d, want %d", dir, last, want)
				}
				must(t, s.Close()) // the two directories share the lock
			}
		})
	}
}

// A link that is made while the store is open also keeps a file from being reused, whether that is
// still a segment or already the spare. The copy's mark stays within the copy's segments.
func TestHardLinksToOpenLog(t *testing.T) {
	for name, compacted := range map[string]uint64{"segment": 0, "spare": linkedEntries / 2} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			s := open1(t, Options{Dir: dir, SegmentSize: linkedSegmentSize})
			appendKiB(t, s, linkedEntries)
			if compacted > 0 {
				must(t, s.DeleteRange(1, compacted))
				must(t, s.dir.AwaitRemovals())
				_, err := os.Stat(filepath.Join(dir, "spare"+wal.TmpSuffix))
				must(t, err)
			}
			copied, finished := storetest.CopyByLinks(t, dir), storetest.CopyByLinks(t, dir)
			for _, inUse := range []string{filepath.Base(s.active().Name), wal.MarkName} {
				must(t, os.Remove(filepath.Join(finished, inUse)))
			}
			checkFinished := storetest.WatchFiles(t, finished)
			for i := range uint64(3) {
				appendKiB(t, s, linkedEntries)
				must(t, s.DeleteRange(1, (i+2)*linkedEntries-1))
				must(t, s.dir.AwaitRemovals())
			}
			must(t, s.Close())
			checkFinished()

			s = open1(t, Options{Dir: copied})
			for i := compacted + 1; i <= linkedEntries; i++ {
				must(t, s.GetLog(i, new(raft.Log)))
			}
			must(t, s.Close()) // the two directories share the lock
			if last, _ := open1(t, Options{Dir: dir}).LastIndex(); last != 4*linkedEntries {
				t.Errorf("the log ends with entry %d, want %d", last, 4*linkedEntries)
			}
		})
	}
}

// The mark that replaces a linked one still shows that the end of the log is lost.
func TestMarkOfLinkedLogAdvances(t *testing.T) {
	dir, _ := closedLog(t)
	storetest.CopyByLinks(t, dir)
	s := open1(t, Options{Dir: dir})
	appendKiB(t, s, 1)
	last := s.active().Name
	must(t, s.Close())
	must(t, os.Remove(last))
	if _, err := Open(dir); !errors.Is(err, ErrCorrupt) {
		t.Errorf("opening the log without its last segment: %v", err)
	}
}
