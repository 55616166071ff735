package raftstate

import (
	"bytes"
	"context"
	"errors"
	"path/filepath"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftboltdb"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/testing/rafttest"
)

type undoState struct{ Rows Map[string, uint64] }

// undoPut sets a row to its index, and may let a timer or a lease delete it.
type undoPut struct {
	Key          string
	After, Lease time.Duration
}

func (c undoPut) Apply(s *undoState, tx *Tx) (int64, error) {
	s.Rows.Set(c.Key, tx.Index)
	tx.Cancel(c.Key)
	if c.After > 0 {
		tx.After(c.Key, c.After, undoDelete{c.Key})
	} else if c.Lease > 0 {
		tx.Lease(c.Key, c.Lease, undoDelete{c.Key})
	}
	return int64(s.Rows.Len()), nil
}

type undoDelete struct{ Key string }

func (c undoDelete) Apply(s *undoState, _ *Tx) (int64, error) {
	s.Rows.Delete(c.Key)
	return int64(s.Rows.Len()), nil
}

type undoActivate struct{}

func (undoActivate) Apply(*undoState, *Tx) (int64, error) { return 0, nil }

var undoMachine = New[undoState]("undo", Commands{"put": undoPut{}, "delete": undoDelete{}}, Commands{"activate": undoActivate{}}).BeginWith(nil)

func TestUndoKeepsTimersLeasesKeysAndVersion(t *testing.T) {
	for name, hasBolt := range map[string]bool{"wal": false, "bolt": true} {
		t.Run(name, func(t *testing.T) { rafttest.Synctest(t, func(t *testing.T) { testUndo(t, hasBolt) }) })
	}
}

func testUndo(t *testing.T, hasBolt bool) {
	var network rafttest.StreamNetwork
	ctx, ids := t.Context(), []string{"a", "b", "c"}
	dirs, replicas := []string{t.TempDir(), t.TempDir(), t.TempDir()}, make([]*Replica[undoState], 3)
	start := func(i int) {
		config := raftnode.Config{ID: ids[i], Dir: dirs[i], Transport: network.Transport(ids[i]), Join: ids, Logger: discard, Raft: raft.DefaultConfig()}
		config.Raft.TrailingLogs = 10_000_000
		if hasBolt {
			db, err := raftboltdb.NewBoltStore(filepath.Join(dirs[i], "raft.db"))
			must(t, err)
			config.Store.Log = db
		}
		r, err := undoMachine.Open(config)
		must(t, err)
		replicas[i] = r
		t.Cleanup(func() { r.Node.Shutdown(context.Background()) })
	}
	for i := range ids {
		start(i)
	}
	time.Sleep(15 * time.Second)
	call := func(command Command[undoState, int64]) {
		_, err := Call(ctx, replicas[0], command)
		must(t, err)
	}
	once := func(key string, command Command[undoState, int64]) (int64, error) {
		return CallOnce(ctx, replicas[0], key, time.Hour, command)
	}
	keysAre := func(want ...string) {
		t.Helper()
		for _, r := range replicas {
			state, err := r.Read(ctx)
			must(t, err)
			var keys []string
			for key := range state.Rows.All() {
				keys = append(keys, key)
			}
			same(t, keys, want)
		}
	}

	call(undoPut{Key: "victim\xff"})
	call(undoPut{Key: "timed", After: 3 * time.Minute})
	var nightly, repaired bytes.Buffer
	must(t, replicas[1].Node.Backup(ctx, &nightly))
	call(undoActivate{})
	for range 2 {
		_, err := once("bad", undoDelete{"victim\xff"})
		must(t, err)
	}
	call(undoPut{Key: "spared", After: 5 * time.Second})  // Its timer's entry is skipped.
	call(undoPut{Key: "never", After: 5 * time.Second})   // The command that sets the timer is skipped.
	call(undoPut{Key: "overdue", After: 5 * time.Second}) // The command that cancels the timer is skipped.
	call(undoPut{Key: "overdue"})
	call(undoPut{Key: "leased", Lease: 3 * time.Minute})
	first, err := once("good", undoPut{Key: "good"})
	must(t, err)
	time.Sleep(20 * time.Second)
	keysAre("good", "leased", "overdue", "timed")

	must(t, replicas[2].Node.Shutdown(ctx))
	before, config := fingerprint(t, dirs[2]), raftnode.Config{Dir: dirs[2]}
	var skip, repetitions []uint64
	for step, err := range undoMachine.ReplayWith(config, raftnode.ReplayOptions{Backup: bytes.NewReader(nightly.Bytes())}) {
		must(t, err)
		switch step.Command {
		case undoDelete{"victim\xff"}, undoDelete{"spared"}, undoPut{Key: "never", After: 5 * time.Second}, undoPut{Key: "overdue"}:
			if !step.Repeated {
				skip = append(skip, step.Index)
			} else {
				repetitions = append(repetitions, step.Index)
			}
		}
	}
	same(t, len(skip), 4)
	for _, err = range undoMachine.ReplayWith(config, raftnode.ReplayOptions{Skip: repetitions, Output: &repaired}) {
	}
	mentions(t, err, "only repeats an earlier call")
	for _, err := range undoMachine.ReplayWith(config, raftnode.ReplayOptions{Backup: &nightly, Skip: skip, Output: &repaired}) {
		must(t, err)
	}
	same(t, fingerprint(t, dirs[2]), before)
	written, err := undoMachine.ReadState(bytes.NewReader(repaired.Bytes()))
	must(t, err)
	_, hasOverdue := written.Rows.Get("overdue")
	same(t, hasOverdue, true)
	start(2)
	time.Sleep(15 * time.Second)
	for _, r := range replicas {
		if r.Node.State() == raft.Leader {
			must(t, r.Node.RestoreBackup(ctx, &repaired))
		}
	}
	time.Sleep(15 * time.Second)
	keysAre("good", "leased", "spared", "timed", "victim\xff")
	same(t, *replicas[2].Node.Status().StateVersion, uint64(1))

	// The skipped call stays undone. A repetition of another gets the result of the replay.
	_, err = once("bad", undoDelete{"victim\xff"})
	same(t, errors.Is(err, ErrRejected), true)
	again, err := once("good", undoPut{Key: "good"})
	must(t, err)
	same(t, []int64{first, again}, []int64{6, 6})
	time.Sleep(4 * time.Minute)
	keysAre("good", "spared", "victim\xff")
}

func TestUndoInOneGroupOfAHost(t *testing.T) {
	rafttest.Synctest(t, func(t *testing.T) {
		ctx, dir := t.Context(), t.TempDir()
		open := func() (*raftgroups.Host, map[string]*Replica[bank]) {
			host, err := raftgroups.Open(raftgroups.Config{ID: "a", Dir: dir, Stream: new(rafttest.StreamNetwork).Listen("a"), Logger: discard})
			must(t, err)
			groups := map[string]*Replica[bank]{}
			for _, name := range []string{"one", "two"} {
				groups[name], err = bankMachine.Start(discard, func(f raft.FSM) (*raftnode.Node, error) { return host.Open(name, f, host.Address()) })
				must(t, err)
				_, err = Call(ctx, groups[name], add{1})
				must(t, err)
			}
			return host, groups
		}
		host, groups := open()
		var nightly, repaired bytes.Buffer
		must(t, groups["one"].Node.Backup(ctx, &nightly))
		_, err := Call(ctx, groups["one"], add{100})
		must(t, err)
		bad := groups["one"].Node.LastIndex()
		_, err = Call(ctx, groups["one"], add{10})
		must(t, errors.Join(err, host.Close(ctx)))
		replayGroup := func(name string) (err error) {
			options := raftnode.ReplayOptions{Backup: bytes.NewReader(nightly.Bytes()), Skip: []uint64{bad}, Output: &repaired}
			for _, err = range bankMachine.ReplayWith(raftnode.Config{Dir: filepath.Join(dir, "groups", name)}, options) {
			}
			return err
		}
		mentions(t, replayGroup("two"), "is of the cluster")
		must(t, replayGroup("one"))
		host, groups = open()
		defer host.Close(ctx)
		must(t, groups["one"].Node.RestoreBackup(ctx, &repaired))
		state, err := groups["one"].Read(ctx)
		must(t, err)
		same(t, state.N, int64(11))
	})
}
