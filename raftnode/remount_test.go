package raftnode

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"
)

// The snapshots' volume is away for three minutes, and the server replaces its snapshot in the empty
// mount point. After a reboot the volume hides that one, so the log must still follow the old one.
func TestServerStartsOnceItsSnapshotsAreMountedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScrubbed(t, 0)
		point, volume := filepath.Join(s.dir, "snapshots"), filepath.Join(t.TempDir(), "volume")
		check(t, os.Rename(point, volume))
		check(t, os.Mkdir(point, 0o700))
		time.Sleep(10 * time.Minute)
		check(t, s.Shutdown(t.Context()))
		if replaced, _ := filepath.Glob(filepath.Join(point, "*", "state.bin")); len(replaced) != 1 {
			t.Errorf("the mount point has the snapshots %q", replaced)
		}
		check(t, os.RemoveAll(point))
		check(t, os.Rename(volume, point))
		check(t, s.open())
	})
}
