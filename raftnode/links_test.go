package raftnode

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft/internal/layout"
	"github.com/hashicorp/raft/internal/testkit/storetest"
)

// A server that writes and takes snapshots changes no file of a copy that was made with hard links,
// and the same holds for a server that then runs on the copy.
func TestCopyByHardLinksStaysWhole(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		run := func(dir string) {
			s, err := openIn(t, dir)
			check(t, err)
			for range 4 {
				_, _, err = s.Propose(t.Context(), []byte("a command"))
				check(t, err)
				check(t, s.Snapshot().Error())
			}
			check(t, s.Shutdown(t.Context()))
		}
		dir := t.TempDir()
		run(dir)
		check(t, os.Truncate(filepath.Join(dir, layout.OwnSentinelName), 0)) // as release 6 writes it
		copied, second := storetest.CopyByLinks(t, dir), storetest.CopyByLinks(t, dir)
		checkSecond := storetest.WatchFiles(t, second)
		run(dir)
		run(copied)
		checkSecond()
	})
}
