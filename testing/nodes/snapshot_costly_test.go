package nodes

import (
	"errors"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// newestOnlyStore lists only its newest snapshot, and keeps those whose Persist has failed.
type newestOnlyStore struct {
	raft.SnapshotStore
	refusals *atomic.Int64 // how often Open still fails for an unlisted snapshot
}

func (s newestOnlyStore) List() ([]*raft.SnapshotMeta, error) {
	listed, err := s.SnapshotStore.List()
	return listed[:min(1, len(listed))], err
}

func (s newestOnlyStore) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	if listed, _ := s.List(); len(listed) > 0 && listed[0].ID != id && s.refusals.Add(-1) >= 0 {
		return nil, nil, errors.New("busy or damaged")
	}
	return s.SnapshotStore.Open(id)
}

func (s newestOnlyStore) Create(v raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, trans raft.Transport) (raft.SnapshotSink, error) {
	sink, err := s.SnapshotStore.Create(v, index, term, c, at, trans)
	return struct{ raft.SnapshotSink }{sink}, err
}

// secondPersistFails is an FSM whose second snapshot closes its sink and fails.
type secondPersistFails struct {
	*journal
	taken *atomic.Int64
}

func (f secondPersistFails) Snapshot() (raft.FSMSnapshot, error) {
	if f.taken.Add(1) == 2 {
		return f, nil
	}
	return f.journal.Snapshot()
}

func (secondPersistFails) Persist(sink raft.SnapshotSink) error {
	return errors.Join(sink.Close(), io.ErrShortWrite)
}

func (secondPersistFails) Release() {}

// After a failed snapshot, a leader takes another for a peer only if the whole one stays unusable.
func TestSnapshotForPeerAfterAFailure(t *testing.T) {
	for name, tt := range map[string]struct{ refusals, taken int64 }{"busy": {3, 2}, "damaged": {1 << 30, 3}} {
		t.Run(name, func(t *testing.T) {
			var refusals, taken atomic.Int64
			o := smallDelays
			o.size = 3
			o.config = func(c *raft.Config) { c.TrailingLogs, c.SnapshotInterval = 2, time.Hour }
			o.prepare = func(n *node) {
				files, err := raft.NewFileSnapshotStore(t.TempDir(), 2, io.Discard)
				if err != nil {
					t.Fatal(err)
				}
				n.snaps = newestOnlyStore{files, &refusals}
				n.user = func(j *journal) raft.FSM { return secondPersistFails{j, &taken} }
			}
			bubble(t, o, func(t *testing.T, c *cluster) {
				l, followers := c.split()
				followers[0].stop()
				l.fill(20)
				time.Sleep(time.Minute)
				c.must(l.Snapshot())
				l.fill(5)
				_ = outcome(l.Snapshot())
				time.Sleep(time.Second)
				refusals.Store(tt.refusals)
				followers[0].start()
				time.Sleep(20 * time.Second)
				if has := len(followers[0].fsm.list()); has != 25 || taken.Load() != tt.taken {
					t.Errorf("the follower has %d commands after %d snapshots, want 25 after %d", has, taken.Load(), tt.taken)
				}
			})
		})
	}
}
