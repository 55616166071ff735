package sharedlog

import (
	"testing"

	"github.com/hashicorp/raft/internal/storage/wal"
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
