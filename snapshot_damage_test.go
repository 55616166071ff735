package raft

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft/internal/vfs"
)

// damages spoils the state file of a snapshot, in such a way that the store can know of it.
var damages = map[string]func(s *FileSnapshotStore, id, state string) error{
	"deleted":   func(_ *FileSnapshotStore, _, state string) error { return os.Remove(state) },
	"truncated": func(_ *FileSnapshotStore, _, state string) error { return os.Truncate(state, 10) },
	"found by Open": func(s *FileSnapshotStore, id, state string) error {
		err := os.WriteFile(state, snapshotContent(99), 0o600)
		_, _, _ = s.Open(id)
		return err
	},
	"found by a transfer": func(s *FileSnapshotStore, id, state string) error {
		err := os.WriteFile(state, snapshotContent(99), 0o600)
		_, stream, openErr := s.files.OpenStream(id)
		_, _ = io.Copy(io.Discard, stream)
		return errors.Join(err, openErr, stream.Close())
	},
}

func TestDamagedSnapshotCostsNoIntactOne(t *testing.T) {
	for name, damage := range damages {
		t.Run(name, func(t *testing.T) {
			s := openSnapshots(t, t.TempDir(), 2)
			put := func(index uint64) string {
				id, err := putSnapshot(s, index)
				must(t, err)
				return id
			}
			intact, damaged := put(1), put(2)
			must(t, damage(s, damaged, filepath.Join(s.files.Dir, damaged, stateName)))
			if s.files.Damage(2) == nil || s.files.Damage(1) != nil {
				t.Errorf("the damage is %v, and that of the older snapshot %v", s.files.Damage(2), s.files.Damage(1))
			}

			third := put(3)
			if got := names(t, s.files.Dir); !slices.Contains(got, intact+"/") {
				t.Errorf("the store has %q, and so only one intact snapshot", got)
			}
			if fourth := put(4); !slices.Equal(names(t, s.files.Dir), []string{third + "/", fourth + "/"}) {
				t.Errorf("the store has %q in the end", names(t, s.files.Dir))
			}
		})
	}
}

func TestDamagedSnapshotsDoNotPileUp(t *testing.T) {
	s := openSnapshots(t, t.TempDir(), 2)
	for index := range uint64(10) {
		id, err := putSnapshot(s, index+1)
		must(t, err)
		s.files.NoteVerified(id, errors.New("CRC mismatch"))
	}
	if got := names(t, s.files.Dir); len(got) != 3 {
		t.Errorf("the store has %q, want the newest snapshot and two damaged ones", got)
	}
}

func TestDamagedSnapshotMakesRoomForItsReplacement(t *testing.T) {
	s := openSnapshots(t, t.TempDir(), 2)
	intact, err := putSnapshot(s, 1)
	must(t, err)
	damaged, err := putSnapshot(s, 2)
	must(t, errors.Join(err, os.Truncate(filepath.Join(s.files.Dir, damaged, stateName), 10)))
	s.files.SetBase(damaged)
	s.files.Watch.Measure = func() vfs.Space { return vfs.Space{Total: 1} } // never enough
	s.files.Headroom.Store(1)
	if _, err := putSnapshot(s, 3); err == nil || !slices.Equal(names(t, s.files.Dir), []string{intact + "/"}) {
		t.Errorf("a snapshot on a full disk ends with %v, and leaves %q", err, names(t, s.files.Dir))
	}
}

func TestSnapshotThatWasPutBackIsNotDeleted(t *testing.T) {
	s := openSnapshots(t, t.TempDir(), 2)
	_, err := putSnapshot(s, 1)
	must(t, err)
	base, err := putSnapshot(s, 2)
	must(t, err)
	s.files.NoteVerified(base, errors.New("CRC mismatch"))
	s.files.SetBase(base)
	s.files.Watch.Measure = func() vfs.Space { return vfs.Space{Total: 1} }
	s.files.Headroom.Store(1)
	if _, err := putSnapshot(s, 3); err == nil || !slices.Equal(names(t, s.files.Dir), []string{base + "/"}) {
		t.Errorf("a snapshot on a full disk ends with %v, and leaves %q", err, names(t, s.files.Dir))
	}
}

// The server has no leader, so it has applied nothing since its start.
func TestSnapshotReplacesALostOneRightAfterAStart(t *testing.T) {
	snaps, store := openSnapshots(t, t.TempDir(), 2), NewInmemStore()
	must(t, store.StoreLog(&Log{Index: 5, Term: 1}))
	must(t, store.SetUint64([]byte("CurrentTerm"), 1))
	id, err := putSnapshot(snaps, 5)
	must(t, err)
	conf := DefaultConfig()
	conf.LocalID, conf.Logger = "no member", hclog.NewNullLogger()
	_, trans := NewInmemTransport("")
	r, err := NewRaft(conf, new(sizedServer), store, store, snaps, trans)
	must(t, err)
	defer func() { must(t, r.Shutdown().Error()) }()
	if err := r.Snapshot().Error(); err != ErrNothingNewToSnapshot {
		t.Errorf("beside an intact snapshot, Snapshot returns %v", err)
	}
	must(t, os.RemoveAll(filepath.Join(snaps.files.Dir, id)))
	must(t, r.Snapshot().Error())
	must(t, snaps.files.Damage(5))
}

// A declined call leaves nothing behind that would take the snapshot later.
func TestLostSnapshotIsNotReplacedByADoubtfulState(t *testing.T) {
	for name, tt := range map[string]struct {
		cause      func(*node)
		isReplaced bool
	}{
		"no doubt":  {func(*node) {}, true},
		"disputing": {cause: func(n *node) { n.historyGuard.dispute = new(disputeError) }},
		"diverged":  {cause: func(n *node) { n.comparisons.divergedBy.Store(new(Comparison)) }},
		"states differ": {cause: func(n *node) {
			n.comparisons.last.Store(&Comparison{Equal: [][]ServerID{{"n1"}, {"n2"}, {"n3"}}})
		}},
		"no state": {cause: func(n *node) { n.fsmWork.unusableErr = errInjected }},
		"the FSM hangs": {cause: func(n *node) {
			n.fsmWork.hangCheck.applied = n.appliedIndex()
			n.telemetry.hungFSM.Failed(n.now, n.logger.Warn, "hangs")
		}},
		"unconfirmed": {cause: func(n *node) { n.historyGuard.isSnapshotUnconfirmed = true }},
		"abandoned":   {cause: func(n *node) { n.historyGuard.persistent.abandonedFrom = 1 }},
	} {
		n, f := staged(t, "cluster 3").node("n2").raft, new(snapshotFuture)
		f.init()
		tt.cause(n)
		n.handle(&replacementCall{f})
		if isDeclined, _ := f.completed(); isDeclined == tt.isReplaced || n.snapshotSchedule.isWanted() != tt.isReplaced {
			t.Errorf("%s: the call is declined: %t, and a snapshot is wanted: %t", name, isDeclined, n.snapshotSchedule.isWanted())
		}
	}
}
