package nodes

import (
	"errors"
	"io"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// newestOnlyStore lists only its newest snapshot, and keeps those whose Persist has failed.
type newestOnlyStore struct {
	raft.SnapshotStore
	refusals  *atomic.Int64 // how often Open still fails for an unlisted snapshot
	validates bool          // Open refuses a snapshot whose Persist has failed
}

func (s newestOnlyStore) List() ([]*raft.SnapshotMeta, error) {
	listed, err := s.SnapshotStore.List()
	return listed[:min(1, len(listed))], err
}

func (s newestOnlyStore) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	if listed, _ := s.List(); len(listed) > 0 && listed[0].ID != id && s.refusals.Add(-1) >= 0 {
		return nil, nil, errors.New("busy or damaged")
	}
	meta, state, err := s.SnapshotStore.Open(id)
	if err == nil && s.validates && meta.Size == 0 {
		return nil, nil, errors.Join(state.Close(), errors.New("the archive is truncated"))
	}
	return meta, state, err
}

func (s newestOnlyStore) Create(v raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, trans raft.Transport) (raft.SnapshotSink, error) {
	sink, err := s.SnapshotStore.Create(v, index, term, c, at, trans)
	return struct{ raft.SnapshotSink }{sink}, err
}

// somePersistsFail is an FSM of which some snapshots close their sink and fail.
type somePersistsFail struct {
	*journal
	taken   *atomic.Int64
	failing []int64 // counted from 1
}

func (f somePersistsFail) Snapshot() (raft.FSMSnapshot, error) {
	if slices.Contains(f.failing, f.taken.Add(1)) {
		return f, nil
	}
	return f.journal.Snapshot()
}

func (somePersistsFail) Persist(sink raft.SnapshotSink) error {
	return errors.Join(sink.Close(), io.ErrShortWrite)
}

func (somePersistsFail) Release() {}

// costlyStores describes the stores and the FSMs of a cluster.
type costlyStores struct {
	retain    int
	validates bool
	failing   []int64

	refusals, taken atomic.Int64
}

func (s *costlyStores) options(t *testing.T, size int) options {
	o := smallDelays
	o.size = size
	o.config = func(c *raft.Config) { c.TrailingLogs, c.SnapshotInterval = 2, 2*time.Minute }
	o.prepare = func(n *node) {
		files, err := raft.NewFileSnapshotStore(t.TempDir(), s.retain, io.Discard)
		if err != nil {
			t.Fatal(err)
		}
		n.snaps = newestOnlyStore{files, &s.refusals, s.validates}
		n.user = func(j *journal) raft.FSM { return somePersistsFail{j, &s.taken, s.failing} }
	}
	return o
}

// After a failed snapshot, a leader takes another for a peer only if the whole one is gone.
func TestSnapshotForPeerAfterAFailure(t *testing.T) {
	for name, tt := range map[string]struct {
		stores          *costlyStores
		refusals, taken int64
	}{
		"busy":                                   {&costlyStores{retain: 2}, 3, 2},
		"gone, and the failed one does not open": {&costlyStores{retain: 1, validates: true}, 0, 3},
	} {
		t.Run(name, func(t *testing.T) {
			s := tt.stores
			s.failing = []int64{2}
			bubble(t, s.options(t, 3), func(t *testing.T, c *cluster) {
				l, followers := c.split()
				followers[0].stop()
				l.fill(20)
				time.Sleep(time.Minute)
				c.must(l.Snapshot())
				l.fill(5)
				_ = outcome(l.Snapshot())
				time.Sleep(time.Second)
				s.refusals.Store(tt.refusals)
				followers[0].start()
				time.Sleep(20 * time.Second)
				if has := len(followers[0].fsm.list()); has != 25 || s.taken.Load() != tt.taken {
					t.Errorf("the follower has %d commands after %d snapshots, want 25 after %d", has, s.taken.Load(), tt.taken)
				}
			})
		})
	}
}

// The store is busy just when the node looks for the whole snapshot with the same last entry.
func TestSecondFailureCondemnsNoWholeSnapshot(t *testing.T) {
	s := &costlyStores{retain: 3, failing: []int64{2, 3}}
	bubble(t, s.options(t, 1), func(t *testing.T, c *cluster) {
		l := c.leader()
		l.fill(20)
		c.must(l.Snapshot())
		for refusals := range int64(2) {
			time.Sleep(time.Second)
			s.refusals.Store(refusals)
			_ = outcome(l.Snapshot())
		}
		if l.restart(); len(l.fsm.list()) != 20 {
			t.Errorf("the server starts with %d of 20 commands", len(l.fsm.list()))
		}
	})
}

func TestOnlySnapshotThatHasFailedIsReplacedAfterARestart(t *testing.T) {
	s := &costlyStores{retain: 1, failing: []int64{1}}
	bubble(t, s.options(t, 1), func(t *testing.T, c *cluster) {
		l := c.leader()
		l.fill(20)
		_ = outcome(l.Snapshot())
		l.restart()
		if time.Sleep(5 * time.Minute); s.taken.Load() != 2 {
			t.Errorf("the server has taken %d snapshots, want 2", s.taken.Load())
		}
	})
}

// A store that opens nothing for minutes may still have the whole snapshot.
func TestOutageOfTheStoreCausesNoRetry(t *testing.T) {
	s := &costlyStores{retain: 2, validates: true, failing: []int64{2, 3}}
	bubble(t, s.options(t, 1), func(t *testing.T, c *cluster) {
		l := c.leader()
		l.fill(20)
		c.must(l.Snapshot())
		l.fill(5)
		s.refusals.Store(1 << 30)
		_ = outcome(l.Snapshot())
		if time.Sleep(10 * time.Minute); s.taken.Load() != 2 {
			t.Errorf("the server has taken %d snapshots, want 2", s.taken.Load())
		}
	})
}
