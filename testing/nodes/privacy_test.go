package nodes

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file tests what a node's status and log make of texts that are not its own.

var errQuotesRow = errors.New("cannot store the row (Smith, 4000)")

// quotingFSM fails in one of its methods with errQuotesRow.
type quotingFSM struct{ failsIn string }

func (f quotingFSM) errIn(method string) error {
	if f.failsIn == method {
		return errQuotesRow
	}
	return nil
}

func (f quotingFSM) Apply(*raft.Log) any {
	if err := f.errIn("Apply"); err != nil {
		return raft.Halt(err)
	}
	return nil
}

func (f quotingFSM) Snapshot() (raft.FSMSnapshot, error) {
	return raft.SnapshotFunc(func(io.Writer) error { return f.errIn("Persist") }), f.errIn("Snapshot")
}

func (f quotingFSM) Restore(io.ReadCloser) error { return f.errIn("Restore") }

func (f quotingFSM) Digest() (string, func(context.Context) ([]byte, error)) {
	return "none", func(context.Context) ([]byte, error) { return []byte{1}, f.errIn("Digest") }
}

// quotingDatabase is a DurableFSM whose LastDurable fails once it has applied a command.
type quotingDatabase struct {
	quotingFSM
	hasApplied bool
}

func (d *quotingDatabase) Apply(*raft.Log) any                           { d.hasApplied = true; return nil }
func (d *quotingDatabase) RestoreAt(io.ReadCloser, uint64, uint64) error { return nil }

func (d *quotingDatabase) LastDurable() (index, term uint64, err error) {
	if d.hasApplied {
		err = errQuotesRow
	}
	return 0, 0, err
}

// logText is a log that a test reads while servers write to it.
type logText struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (l *logText) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *logText) has(text string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Contains(l.text.String(), text)
}

// startLogging starts a server, which joins the listed ones if there are any.
func startLogging(t *testing.T, id raft.ServerID, trans raft.Transport, fsm raft.FSM, log io.Writer, join ...raft.ServerAddress) *raft.Raft {
	conf, store, snapshots := raft.DefaultConfig(), raft.NewInmemStore(), raft.NewInmemSnapshotStore()
	conf.LocalID, conf.LogOutput, conf.TrailingLogs = id, log, 0
	if join != nil {
		must(t, raft.JoinCluster(conf, store, store, snapshots, trans, join))
	}
	r, err := raft.NewRaft(conf, fsm, store, store, snapshots, trans)
	must(t, err)
	t.Cleanup(func() { must(t, r.Shutdown().Error()) })
	return r
}

func TestStatusQuotesNoErrorOfAnFSM(t *testing.T) {
	for _, method := range []string{"Apply", "Snapshot", "Persist", "Restore", "Digest", "LastDurable"} {
		t.Run(method, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var fsm raft.FSM = quotingFSM{method}
				if method == "LastDurable" {
					fsm = new(quotingDatabase)
				}
				network, log := new(rafttest.StreamNetwork), new(logText)
				leader := startLogging(t, "a", network.Transport("a"), quotingFSM{}, io.Discard, "a")
				failing := startLogging(t, "b", network.Transport("b"), fsm, log)
				propose := func() {
					_, _, err := leader.Propose(t.Context(), []byte("row"))
					must(t, err)
					time.Sleep(time.Second)
				}
				propose()
				must(t, leader.Snapshot().Error())
				must(t, leader.AddNonvoter("b", "b", 0, 0).Error())
				propose()
				_, _ = failing.Snapshot().Error(), failing.Snapshot().Error() // only a repeated failure is a problem
				_, _ = leader.CompareStates(t.Context())
				for range 60 {
					time.Sleep(time.Second)
					shown, err := json.Marshal([]any{leader.Status(), failing.Status(), failing.Stats()})
					must(t, err)
					if bytes.Contains(shown, []byte("Smith")) {
						t.Fatalf("the statuses quote the row: %s", shown)
					}
				}
				if !log.has(errQuotesRow.Error()) {
					t.Error("the log lacks the cause")
				}
			})
		})
	}
}

// hashicorp/raft answers a snapshot with the error of its FSM.
func TestStatusQuotesNoErrorOfAnOlderFollower(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network, log := new(rafttest.StreamNetwork), new(logText)
		leader := startLogging(t, "a", refusedSnapshots{network.Transport("a")}, quotingFSM{}, log, "a")
		startLogging(t, "b", network.Transport("b"), quotingFSM{}, io.Discard)
		_, _, err := leader.Propose(t.Context(), []byte("row"))
		must(t, err)
		must(t, leader.Snapshot().Error())
		must(t, leader.AddNonvoter("b", "b", 0, 0).Error())
		time.Sleep(time.Minute)
		if shown := leader.Status().Members[1].Replication.LastError; !strings.Contains(shown, "restore") || strings.Contains(shown, "Smith") || !log.has("Smith") {
			t.Errorf("the status says %q, and the log has the cause: %t", shown, log.has("Smith"))
		}
	})
}

type refusedSnapshots struct{ *raft.NetworkTransport }

func (refusedSnapshots) InstallSnapshot(raft.ServerID, raft.ServerAddress, *raft.InstallSnapshotRequest, *raft.InstallSnapshotResponse, io.Reader) error {
	return errors.New("failed to restore snapshot 2-3-17: " + errQuotesRow.Error())
}

func TestIDForgesNoLineWhileAServerWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network, log := new(rafttest.StreamNetwork), new(logText)
		for _, address := range []string{"a", "b"} {
			startLogging(t, "n1\x1b[2J\n[ERROR] forged", network.Transport(address), nil, log, "a", "b")
		}
		time.Sleep(time.Minute)
		if !log.has("and waits for") || log.has("\x1b") || log.has("\n[ERROR] forged") {
			t.Error("the log has no line about the wait, or has the raw ID")
		}
	})
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
