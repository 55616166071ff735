package nodes

import (
	"errors"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/internal/gate"
)

// customStore hides the types of a store and its sinks, so that the library can't remove a
// snapshot. A test can make its calls fail or wait.
type customStore struct {
	raft.SnapshotStore
	failedOpens atomic.Int64 // the number of calls of Open that are yet to fail
	closing     gate.Gate
	isClosing   atomic.Bool
}

type customSink struct {
	raft.SnapshotSink
	store *customStore
}

func (s *customStore) Create(v raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, t raft.Transport) (raft.SnapshotSink, error) {
	sink, err := s.SnapshotStore.Create(v, index, term, c, at, t)
	return customSink{sink, s}, err
}

func (s customSink) Close() error {
	s.store.isClosing.Store(true)
	s.store.closing.Pass(nil)
	return s.SnapshotSink.Close()
}

func (s *customStore) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	if s.failedOpens.Add(-1) >= 0 {
		return nil, nil, errors.New("the store is busy")
	}
	return s.SnapshotStore.Open(id)
}

// withOvertakenFollower runs a test in which a stopped follower with a custom store needs the
// leader's snapshot. The third server takes no snapshot, so it would send entries instead.
func withOvertakenFollower(t *testing.T, test func(c *cluster, store *customStore, lead, other, away *node)) {
	bubble(t, options{config: trailing(1)}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		away, store := followers[0], &customStore{SnapshotStore: raft.NewInmemSnapshotStore()}
		t.Cleanup(store.closing.Release)
		away.stop()
		lead.fill(20)
		c.must(lead.Snapshot())
		away.snaps, away.conf.NoSnapshotRestoreOnStart = store, true
		test(c, store, lead, followers[1], away)
	})
}

func (n *node) hasSnapshot() bool {
	list, _ := n.snaps.List()
	return len(list) > 0
}

func TestReceivedSnapshotIsOpenedAgain(t *testing.T) {
	for name, failures := range map[string]int64{"for a moment": 3, "for long": 12} {
		t.Run(name, func(t *testing.T) {
			withOvertakenFollower(t, func(c *cluster, store *customStore, lead, _, away *node) {
				store.failedOpens.Store(failures)
				away.start()
				c.wait("the snapshot", away.hasSnapshot)
				lead.stop()
				if c.converge(); away.fsm.restored.Load() == 0 || away.fsm.batches.Load() > 0 {
					t.Errorf("the FSM has restored %d snapshots and applied %d commands, want only a restore", away.fsm.restored.Load(), away.fsm.batches.Load())
				}
			})
		})
	}
}

func TestReceivedSnapshotIsOpenedAgainAtTheStart(t *testing.T) {
	withOvertakenFollower(t, func(c *cluster, store *customStore, _, _, away *node) {
		store.failedOpens.Store(1 << 40)
		away.start()
		c.wait("the snapshot", away.hasSnapshot)
		time.Sleep(time.Minute)
		away.stop()
		store.failedOpens.Store(3)
		if away.start(); len(away.fsm.list()) != 20 {
			t.Errorf("the FSM starts with %d of the snapshot's 20 commands", len(away.fsm.list()))
		}
	})
}

// damagedFirst is a store that can never open the first snapshot that it is asked for.
type damagedFirst struct {
	raft.SnapshotStore
	damaged atomic.Pointer[string]
}

func (s *damagedFirst) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	if s.damaged.CompareAndSwap(nil, &id); *s.damaged.Load() == id {
		return nil, nil, errors.New("damaged")
	}
	return s.SnapshotStore.Open(id)
}

func TestSnapshotThatNeverOpensIsReplaced(t *testing.T) {
	for name, leaderDies := range map[string]bool{"by the same leader": false, "by the next leader": true} {
		t.Run(name, func(t *testing.T) {
			withOvertakenFollower(t, func(c *cluster, store *customStore, lead, _, away *node) {
				store.SnapshotStore = &damagedFirst{SnapshotStore: store.SnapshotStore}
				away.start()
				c.wait("the snapshot", away.hasSnapshot)
				if leaderDies {
					lead.stop()
				}
				if c.converge(); away.fsm.restored.Load() != 1 || away.fsm.batches.Load() > 0 {
					t.Errorf("the FSM has restored %d snapshots and applied %d commands, want one restore", away.fsm.restored.Load(), away.fsm.batches.Load())
				}
			})
		})
	}
}

// While no snapshot opens, the follower still stores entries, so the cluster keeps its majority.
// Its FSM gets none of them, and a request for a snapshot fails instead of waiting.
func TestFollowerWithoutAnOpenSnapshotStillAcknowledges(t *testing.T) {
	withOvertakenFollower(t, func(c *cluster, store *customStore, lead, other, away *node) {
		store.failedOpens.Store(1 << 40)
		away.start()
		c.wait("the snapshot", away.hasSnapshot)
		lead.stop()
		c.leaderOf(other)
		time.Sleep(time.Minute)
		other.apply("later")
		if err := outcome(away.Snapshot()); err == nil || err == errPending || away.fsm.batches.Load() > 0 {
			t.Errorf("Snapshot returns %v, and the FSM has applied %d commands", err, away.fsm.batches.Load())
		}
		store.failedOpens.Store(0)
		c.converge()
	})
}

// The next leader sends the snapshot's entries while a custom store is still closing the snapshot.
func TestSnapshotThatEntriesOvertakeIsRestored(t *testing.T) {
	withOvertakenFollower(t, func(c *cluster, store *customStore, lead, other, away *node) {
		store.closing.Hold()
		away.start()
		c.wait("the call of Close", store.isClosing.Load)
		lead.stop()
		c.leaderOf(other).apply("later")
		time.Sleep(time.Second)
		store.closing.Release()
		if c.converge(); away.fsm.restored.Load() != 1 || away.fsm.batches.Load() != 1 {
			t.Errorf("the FSM has restored %d snapshots and applied %d commands, want one of each", away.fsm.restored.Load(), away.fsm.batches.Load())
		}
	})
}

// A restore takes far longer than the transport waits, while the leader keeps compacting its log.
// Neither the store nor the transport can resume a transfer.
func TestSlowRestoreIsAwaited(t *testing.T) {
	for name, interlude := range map[string]func(c *cluster, away *node){
		"alone": func(*cluster, *node) {},
		"with a short partition": func(c *cluster, away *node) {
			c.isolate(away)
			time.Sleep(5 * time.Second)
			c.heal()
		},
	} {
		t.Run(name, func(t *testing.T) {
			withSlowRestore(t, func(c *cluster, w snapshotWire, lead, late *node) {
				interlude(c, late)
				compact(c, lead, 3*time.Minute)
				late.fsm.restore.Release()
				if c.converge(); w.sent.Load() != 1 || late.fsm.restored.Load() != 1 {
					t.Errorf("%d snapshots were sent and %d restored, want 1", w.sent.Load(), late.fsm.restored.Load())
				}
			})
		})
	}
}

func TestFollowerThatVanishesWhileRestoringFreesTheLog(t *testing.T) {
	withSlowRestore(t, func(c *cluster, _ snapshotWire, lead, late *node) {
		c.isolate(late)
		compact(c, lead, 3*time.Minute)
		if first, _ := lead.logs.FirstIndex(); first+10 < lead.LastIndex() {
			t.Errorf("the leader still has the entries %d to %d", first, lead.LastIndex())
		}
	})
}

// withSlowRestore runs a test once the transfer to a server whose Restore is blocked has timed out.
func withSlowRestore(t *testing.T, test func(c *cluster, w snapshotWire, lead, late *node)) {
	withLateServer(t, func(c *cluster, w snapshotWire, lead, late *node) {
		late.fsm.restore.Hold()
		c.must(lead.AddNonvoter(late.id, late.addr, 0, 0))
		compact(c, lead, time.Minute)
		test(c, w, lead, late)
	})
}

// compact writes and takes a snapshot every 20 seconds.
func compact(c *cluster, lead *node, d time.Duration) {
	for range d / (20 * time.Second) {
		lead.fill(5)
		c.must(lead.Snapshot())
		time.Sleep(20 * time.Second)
	}
}
