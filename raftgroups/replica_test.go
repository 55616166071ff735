package raftgroups

import (
	"errors"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft/internal/layout"
)

func TestDamagedSnapshotNamesItsRemedy(t *testing.T) {
	virtual(t, func(c *cluster) {
		group := c.found(1, abc...)[0]
		m, dir := c.hosts["c"], layout.GroupSnapshots(layout.GroupDir(c.config.Dir, group))
		must(c, errors.Join(m.Node(group).Snapshot().Error(), m.Node(group).Shutdown(c.Context())))
		snapshots, err := m.drive.ReadDir(dir)
		must(c, err)
		f, err := m.drive.OpenReadWrite(filepath.Join(dir, snapshots[0].Name(), "state.bin"))
		must(c, err)
		_, err = f.WriteAt([]byte{1}, 0)
		must(c, errors.Join(err, f.Close()))

		if _, err := m.Open(group, new(counter)); !errors.As(err, new(*DamagedReplicaError)) || !errors.Is(err, errDamagedSnapshot) || len(m.Status().Damaged) != 1 {
			c.Fatalf("Open: %v; %+v", err, m.Status())
		}
		must(c, m.Remove(group))
		_, err = m.Join(group, new(counter), "a", "b")
		must(c, errors.Join(err, m.WaitJoined(c.Context(), group)))
	})
}
