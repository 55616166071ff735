package sharedlog

import (
	"os"
	"testing"

	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/wal"
)

// A check lists the files first, so the log may remove or recycle one before it is looked up.
func TestRemovedFileIsNotLost(t *testing.T) {
	l := open(t, t.TempDir(), small(nil))
	s := storeOf(t, l, "g")
	must(t, add(s, 1))
	l.waitIdle()
	listed := l.active().Segment
	if churn(t, s, 8); l.segments[0].Segment == listed {
		t.Fatal("the first file is still in use")
	}
	must(t, wal.CheckNames([]*wal.Segment{listed}))
}

// The descriptor of a deleted file is the last reference to its entries.
func TestDeletedFileStaysReadable(t *testing.T) {
	need.MovableOpenFiles(t)
	dir := t.TempDir()
	l := open(t, dir, small(nil))
	idle, busy := storeOf(t, l, "idle"), storeOf(t, l, "busy")
	must(t, add(idle, 10))
	l.waitIdle()
	deleted := l.active()
	must(t, os.RemoveAll(dir))
	must(t, os.Mkdir(dir, 0o700))
	churn(t, busy, 2)
	checkLog(t, idle, 1)
	if churn(t, busy, 8); l.segments[0] == deleted {
		t.Fatalf("cleaning has not emptied the deleted file: %v", l.CleaningError())
	}
	checkLog(t, idle, 1)
}
