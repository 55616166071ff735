package raftadmin

import (
	"os"
	"strings"
	"testing"

	"github.com/hashicorp/raft/internal/testkit/storetest"
	"github.com/hashicorp/raft/raftadmin/internal/disktest"
)

// A recovery changes no file of a copy that was made with hard links. It refuses a BoltDB file,
// which it would have to change in place, until that has only one name.
func TestRecoverLeavesHardLinksAlone(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		about, store         string
		isDamaged, isRefused bool
	}{
		{"wal", "wal", false, false},
		{"damaged wal", "wal", true, false},
		{"bolt", "bolt", false, true},
		{"damaged bolt", "bolt", true, false},
	} {
		t.Run(tt.about, func(t *testing.T) {
			dir := disktest.Disk{Store: tt.store, Entries: 100, Snapshot: 50}.Make(t)
			if tt.isDamaged {
				damageEntry(t, dir, 80)
			}
			copied := storetest.CopyByLinks(t, dir)
			checkCopy := storetest.WatchFiles(t, copied)
			exit, text := raftctl("recover", "-yes", dir)
			checkCopy()
			if tt.isRefused {
				if exit != 2 || !strings.Contains(text, "has another hard link") {
					t.Fatalf("exit status %d, want a refusal:\n%s", exit, text)
				}
				must(t, os.RemoveAll(copied))
				exit, text = raftctl("recover", "-yes", dir)
			}
			if exit != 0 {
				t.Errorf("exit status %d:\n%s", exit, text)
			}
		})
	}
}
