package raftgroups

import (
	"os"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/layout"
	"github.com/hashicorp/raft/internal/testkit/need"
)

// This file tests a host whose shared log has a volume of its own.

// smallVolume returns a directory on a file system of 64 MiB, which only this process sees.
func smallVolume(t *testing.T) string {
	root, _ := need.Tmpfs(t, 64<<20, 0)
	dir := root + "/data"
	must(t, os.Mkdir(dir, 0o700))
	return dir
}

// Another program fills the disk of the directory, on which commands need no space.
func TestFullDiskOfSnapshotsRefusesNoCommand(t *testing.T) {
	dir, logDir := smallVolume(t), t.TempDir()
	must(t, os.Symlink(logDir, layout.SharedLog(dir)))
	virtual(t, func(c *cluster) {
		c.config.ID, c.config.Dir, c.config.Stream = "a", dir, c.network.Listen("a")
		h, err := Open(c.config)
		must(c, err)
		defer h.Close(c.Context())
		node, err := h.Open("g", new(counter), "a")
		must(c, err)
		_, _, err = node.Propose(c.Context(), nil)
		must(c, err)
		must(c, os.WriteFile(dir+"/../filler", make([]byte, 63<<20), 0o600))
		time.Sleep(time.Minute)
		if _, _, err := node.Propose(c.Context(), nil); err != nil {
			c.Errorf("the log's volume has room, but the command fails: %v", err)
		}
	})
}

// The log outgrows the free space of the directory's disk, on which the snapshots have ample room.
func TestLogOnAnotherVolumeLeavesTheDiskAmple(t *testing.T) {
	dir, logDir := smallVolume(t), t.TempDir()
	must(t, os.Symlink(logDir, layout.SharedLog(dir)))
	must(t, os.WriteFile(dir+"/../filler", make([]byte, 50<<20), 0o600))
	virtual(t, func(c *cluster) {
		c.config.ID, c.config.Dir, c.config.Stream = "a", dir, c.network.Listen("a")
		h, err := Open(c.config)
		must(c, err)
		defer h.Close(c.Context())
		fsm := new(bulky)
		node, err := h.Open("g", fsm, "a")
		must(c, err)
		for range 32 {
			_, _, err = node.Propose(c.Context(), make([]byte, 512<<10))
			must(c, err)
			time.Sleep(time.Second)
		}
		if n := fsm.snapshots.Load(); n > 0 {
			c.Errorf("the group has taken %d snapshots", n)
		}
		// The volumes may draw on the same space, so the log goes while a snapshot still fits.
		must(c, os.WriteFile(dir+"/../more", make([]byte, 6<<20), 0o600))
		c.await("a snapshot", time.Minute, func() bool { return fsm.snapshots.Load() > 0 })
	})
}
