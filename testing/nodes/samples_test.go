package nodes

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/testing/rafttest"
)

// Raft.Samples covers exactly the last hour, and shows when writes were committed and which server
// was the leader.
func TestSamples(t *testing.T) {
	need.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		c := rafttest.MakeClusterCustom(t, &rafttest.MakeClusterOpts{
			Peers: 1, Bootstrap: true, Seed: 1,
			MakeDisk: func(raft.ServerID) (*rafttest.Disk, error) { return rafttest.NewMemDisk(1), nil },
		})
		leader := c.Leader()
		time.Sleep(30 * time.Minute)
		const writes = 50
		for range writes {
			if err := leader.Apply([]byte("x"), 0).Error(); err != nil {
				t.Fatal(err)
			}
		}
		written := time.Now()
		time.Sleep(45 * time.Minute)

		all := leader.Samples()
		if len(all) != 360 || time.Since(all[0].At) > 61*time.Minute {
			t.Fatalf("%d samples, the first from %v", len(all), all[0].At)
		}
		for i, s := range all[1:] {
			grown, isAfter := s.CommitIndex-all[i].CommitIndex, all[i].At.Before(written) && !s.At.Before(written)
			if isAfter && grown != writes || !isAfter && grown != 0 || s.Leader.ID != leader.Status().ID {
				t.Errorf("%v: %d entries more, %s leads", s.At, grown, s.Leader.ID)
			}
		}
		c.Close()
	})
}
