package raftnode_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/archive"
	"github.com/hashicorp/raft/raftboltdb"
	"github.com/hashicorp/raft/raftnode"
)

type storedState struct {
	index, term uint64
	state       string
}

// boltFiles writes a Bolt log with terms[i] at index i+1 (0 for none), and snapshots.
func boltFiles(t *testing.T, term uint64, terms []uint64, snaps ...storedState) string {
	dir := t.TempDir()
	log, err := raftboltdb.NewBoltStore(filepath.Join(dir, "raft.db"))
	must(t, err)
	must(t, log.SetUint64([]byte("CurrentTerm"), term))
	for i, term := range terms {
		if term > 0 {
			must(t, log.StoreLog(&raft.Log{Index: uint64(i + 1), Term: term, Data: fmt.Append(nil, "set k", i+1)}))
		}
	}
	snapshots, err := raft.NewFileSnapshotStore(dir, 3, io.Discard)
	must(t, err)
	_, trans := raft.NewInmemTransport("a")
	for _, s := range snaps {
		sink, err := snapshots.Create(1, s.index, s.term, raft.Configuration{Servers: []raft.Server{{ID: "a", Address: "a"}}}, 1, trans)
		must(t, err)
		_, err = io.WriteString(sink, s.state)
		must(t, err, sink.Close())
	}
	must(t, log.Close())
	return dir
}

func backupOf(t *testing.T, s storedState) []byte {
	var b bytes.Buffer
	meta, _ := json.Marshal(raft.SnapshotMeta{Version: 1, ID: "x", Index: s.index, Term: s.term, Size: int64(len(s.state))})
	must(t, archive.Write(&b, meta, strings.NewReader(s.state), int64(len(s.state))))
	return b.Bytes()
}

// A deposed leader of hashicorp/raft has the uncommitted entries 3 and 4, installs the snapshot at 4
// (term 3), and keeps them. There is no gap. It later takes its own snapshot at 6.
func TestReplayAvoidsStaleEntriesWithoutAGap(t *testing.T) {
	dir := boltFiles(t, 3, []uint64{1, 1, 2, 2, 3, 3, 3},
		storedState{4, 3, `{"Rows":{"k1":1,"k2":2,"real":4}}`}, storedState{6, 3, `{"Rows":{"k1":1,"k2":2,"real":4,"k5":5,"k6":6}}`})
	for name, backup := range map[string][]byte{"none": nil, "backup": backupOf(t, storedState{2, 1, `{"Rows":{"k1":1,"k2":2}}`})} {
		fsm := newFlags()
		steps, err := replayInto(dir, fsm, backup, raftnode.ReplayOptions{})
		if (err != nil) != (backup != nil) || err == nil && fmt.Sprint(fsm.Rows) != "map[k1:1 k2:2 k5:5 k6:6 k7:7 real:4]" {
			t.Errorf("%s: %v after %d steps: %v", name, fsm.Rows, len(steps), err)
		}
	}
}

type panickingFlags struct {
	*flags
	inPersist bool
}

func (f panickingFlags) Snapshot() (raft.FSMSnapshot, error) {
	if !f.inPersist {
		panic("boom")
	}
	return raft.SnapshotFunc(func(io.Writer) error { panic("boom") }), nil
}

func TestReplayReportsAPanicOfItsSnapshot(t *testing.T) {
	dir := boltFiles(t, 1, []uint64{1, 1})
	for _, inPersist := range []bool{false, true} {
		_, err := replayInto(dir, panickingFlags{newFlags(), inPersist}, nil, raftnode.ReplayOptions{Output: io.Discard})
		if err == nil || !strings.Contains(err.Error(), "boom") {
			t.Errorf("in Persist %v: the error is %v", inPersist, err)
		}
	}
}

type unwrappingFlags struct{ *flags }

func (f unwrappingFlags) Restore(r io.ReadCloser) error {
	if _, ok := r.(raft.ReadCloserWrapper); !ok {
		return fmt.Errorf("expected ReadCloserWrapper, got %T", r)
	}
	return f.flags.Restore(r)
}

func TestReplayGivesRestoreTheReaderOfANode(t *testing.T) {
	dir := boltFiles(t, 1, []uint64{0, 1, 1}, storedState{2, 1, `{"Rows":{"k1":1,"k2":2}}`})
	_, err := replayInto(dir, unwrappingFlags{newFlags()}, nil, raftnode.ReplayOptions{})
	must(t, err)
}

// halfDurableFlags has methods with pointer receivers, so NewRaft and RecoverCluster refuse the value.
type halfDurableFlags struct{ *flags }

func (*halfDurableFlags) LastDurable() (uint64, uint64, error)          { return 9, 1, nil }
func (*halfDurableFlags) RestoreAt(io.ReadCloser, uint64, uint64) error { return errors.New("unused") }

func TestReplayRefusesAPartOfADurableFSM(t *testing.T) {
	dir := boltFiles(t, 1, []uint64{0, 1, 1}, storedState{2, 1, `{"Rows":{"k1":1,"k2":2}}`})
	live := newFlags()
	live.Rows["live"] = 9
	if _, err := replayInto(dir, halfDurableFlags{live}, nil, raftnode.ReplayOptions{}); err == nil {
		t.Errorf("the live state is now %v", live.Rows)
	}
}

// hashicorp/raft's RecoverCluster leaves a snapshot and an empty log.
func TestReplayFindsAnEmptyLogBesideItsStableStore(t *testing.T) {
	dir := boltFiles(t, 1, nil, storedState{2, 1, `{"Rows":{"k1":1,"k2":2}}`})
	must(t, os.Rename(filepath.Join(dir, "raft.db"), filepath.Join(dir, "stable.dat")))
	log, err := raftboltdb.NewBoltStore(filepath.Join(dir, "logs.dat"))
	must(t, err, log.Close())
	_, err = replayInto(dir, newFlags(), nil, raftnode.ReplayOptions{})
	must(t, err)
}

// Raft.Backup fails with ErrDiverged on such a server (R41: it does not spread its state).
func TestReplayGivesNoBackupOfADivergedSnapshot(t *testing.T) {
	dir := boltFiles(t, 1, []uint64{0, 1, 1}, storedState{2, 1, `{"Rows":{"wrong":1}}`})
	db, err := raftboltdb.NewBoltStore(filepath.Join(dir, "raft.db"))
	must(t, err)
	verdict, _ := json.Marshal(raft.Comparison{Index: 2, Equal: [][]raft.ServerID{{"b", "c"}, {"a"}}, Diverged: []raft.ServerID{"a"}})
	must(t, db.Set([]byte("Diverged"), verdict), db.Close())
	var output bytes.Buffer
	fsm := newFlags()
	if _, err := replayInto(dir, fsm, nil, raftnode.ReplayOptions{Output: &output}); !errors.Is(err, raft.ErrDiverged) {
		t.Errorf("a backup of %d bytes with %v", output.Len(), fsm.Rows)
	}
}

func TestReplayAsksForTheVersion(t *testing.T) {
	dir := boltFiles(t, 1, []uint64{1, 1})
	db, err := raftboltdb.NewBoltStore(filepath.Join(dir, "raft.db"))
	must(t, err)
	must(t, db.Set([]byte("RequiredVersion"), []byte{7: 1, 15: 1}), db.Close())
	if _, err := replayInto(dir, newFlags(), nil, raftnode.ReplayOptions{}); err == nil || !strings.Contains(err.Error(), "Raft.Version") {
		t.Error(err)
	}
}
