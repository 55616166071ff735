package sharedlog

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft/internal/testkit/storetest"
	"github.com/hashicorp/raft/internal/wal"
)

// A log changes no file of a copy that was made with hard links.
func TestCopyByHardLinksStaysWhole(t *testing.T) {
	const entries = 10
	dir, options := t.TempDir(), small(&quickFS{FS: wal.OS})
	l := open(t, dir, options)
	s := storeOf(t, l, "a")
	for range entries {
		must(t, add(s, minSegmentSize/5))
	}
	l.waitIdle()
	must(t, l.space.cleaning.keep(4*minSegmentSize)) // a surplus, which Reclaim frees
	must(t, l.Close())
	copied := storetest.CopyByLinks(t, dir)
	checkCopy := storetest.WatchFiles(t, copied)

	l = open(t, dir, options)
	l.Reclaim()
	l.waitIdle()
	churn(t, storeOf(t, l, "a"), 5)
	must(t, l.Close())
	checkCopy()
	checkLog(t, storeOf(t, open(t, copied, options), "a"), entries)
	checkLog(t, storeOf(t, open(t, dir, options), "a"), entries+4*5)
}

// A log reuses no segment that has got a hard link while the log was open.
func TestHardLinksToOpenLog(t *testing.T) {
	dir := t.TempDir()
	l := open(t, dir, small(&quickFS{FS: wal.OS}))
	s := storeOf(t, l, "a")
	for range 10 {
		must(t, add(s, minSegmentSize/5))
	}
	l.waitIdle()
	copied := storetest.CopyByLinks(t, dir)
	for _, inUse := range []string{filepath.Base(l.dir.Last().Name), wal.MarkName} {
		must(t, os.Remove(filepath.Join(copied, inUse)))
	}
	checkCopy := storetest.WatchFiles(t, copied)
	churn(t, s, 10)
	must(t, l.Close())
	checkCopy()
}
