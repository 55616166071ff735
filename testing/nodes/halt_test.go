package nodes

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// haltingJournal is an FSM that returns raft.Halt for the command "bad", as long as cause holds an
// error.
type haltingJournal struct {
	*journal
	cause *atomic.Pointer[error]
}

func (j haltingJournal) Apply(e *raft.Log) any {
	if cause := j.cause.Load(); cause != nil && string(e.Data) == "bad" {
		return raft.Halt(*cause)
	}
	return j.journal.Apply(e)
}

// haltingBatches is a BatchingFSM. While the field cause is set, it fails every batch that contains
// the command "bad". It applies no entry of such a batch, and calls the function in the field shape
// to build the results.
type haltingBatches struct {
	haltingJournal
	shape func(halt any, entries int) []any
}

func (j haltingBatches) ApplyBatch(entries []*raft.Log) []any {
	if cause := j.cause.Load(); cause != nil && slices.ContainsFunc(entries, func(e *raft.Log) bool { return string(e.Data) == "bad" }) {
		return j.shape(raft.Halt(*cause), len(entries))
	}
	return batchJournal{j.journal}.ApplyBatch(entries)
}

// An FSM that returns raft.Halt stops its node, whichever error it gives as the cause. No later
// entry is applied. After a restart, the entry at which the FSM halted is applied once.
func TestNodeHalts(t *testing.T) {
	causes := []error{io.ErrUnexpectedEOF, raft.ErrNotLeader, raft.ErrRaftShutdown, &raft.StoreError{Op: "get", Err: io.EOF}}
	shapes := map[string]func(any, int) []any{
		"no batches": nil,
		"alone":      func(halt any, _ int) []any { return []any{halt} },
		"last":       func(halt any, n int) []any { return append(make([]any, n-1), halt) },
		"too many":   func(halt any, n int) []any { return append(make([]any, n+2), halt) },
	}
	for name, shape := range shapes {
		for _, cause := range causes {
			t.Run(fmt.Sprintf("%s/%v", name, cause), func(t *testing.T) { testHalt(t, shape, cause) })
		}
	}
}

func testHalt(t *testing.T, shape func(any, int) []any, cause error) {
	failures := map[raft.ServerID]*atomic.Pointer[error]{}
	bubble(t, options{sync: time.Millisecond, prepare: func(n *node) {
		failures[n.id] = new(atomic.Pointer[error])
		n.user = func(j *journal) raft.FSM {
			if shape == nil {
				return haltingJournal{j, failures[n.id]}
			}
			return haltingBatches{haltingJournal{j, failures[n.id]}, shape}
		}
	}}, func(t *testing.T, c *cluster) {
		lead := c.leader()
		lead.apply("a")
		before := lead.AppliedIndex()
		failures[lead.id].Store(&cause)
		bad, later := lead.Apply([]byte("bad"), 0), lead.Apply([]byte("b"), 0)
		if err := outcome(bad); !errors.Is(err, raft.ErrRaftShutdown) || errors.Is(err, raft.ErrNoEffect) || errors.Is(err, io.ErrUnexpectedEOF) {
			t.Errorf("the caller gets %v", err)
		}
		if outcome(later) == nil {
			t.Error("a later command has succeeded")
		}
		failed := time.Now()
		if <-lead.Done(); time.Since(failed) > 0 {
			t.Error("the node has gone on after the Halt")
		}
		if err := lead.Err(); !errors.Is(err, cause) || !strings.Contains(lead.Status().StoreError, "halted at entry") {
			t.Errorf("Err is %v, and the status says %q", err, lead.Status().StoreError)
		}
		if got := lead.fsm.list(); lead.AppliedIndex() != before || len(got) != 1 {
			t.Errorf("the halted server is at entry %d with %q, want entry %d", lead.AppliedIndex(), got, before)
		}
		failures[lead.id].Store(nil)
		lead.restart()
		c.leader().apply("c")
		if got := c.converge(); got[1] != "bad" || slices.Contains(got[2:], "bad") {
			t.Errorf("the servers have applied %q", got)
		}
	})
}

// A halted follower reports the cause to its callers and in its status. With the latency, the
// follower learns the index of its caller's command before it applies that entry.
func TestHaltedFollowerSaysWhy(t *testing.T) {
	failures := map[raft.ServerID]*atomic.Pointer[error]{}
	bubble(t, options{latency: time.Millisecond, prepare: func(n *node) {
		failures[n.id] = new(atomic.Pointer[error])
		n.user = func(j *journal) raft.FSM { return haltingJournal{j, failures[n.id]} }
	}}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		halted := followers[0]
		failures[halted.id].Store(&io.ErrClosedPipe)
		_, _, err := halted.Propose(t.Context(), []byte("bad"))
		if !errors.Is(err, raft.ErrRaftShutdown) || errors.Is(err, raft.ErrNoEffect) || !strings.Contains(err.Error(), "halted at entry") {
			t.Errorf("the caller gets %v", err)
		}
		<-halted.Done()
		if s, err := lead.MemberStatus(t.Context(), halted.id); err != nil || !strings.Contains(s.StoreError, "halted at entry") {
			t.Errorf("the status says %q, with the error %v", s.StoreError, err)
		}
	})
}

func TestRecoveryHaltsBeforeItChangesAStore(t *testing.T) {
	bubble(t, options{size: 1}, func(t *testing.T, c *cluster) {
		n := c.leader()
		n.apply("a", "bad", "b")
		term := n.CurrentTerm()
		n.stop()
		failure := new(atomic.Pointer[error])
		failure.Store(&io.ErrClosedPipe)
		fsm := haltingJournal{&journal{id: n.id, history: c.history}, failure}
		err := raft.RecoverCluster(n.conf, fsm, n.logs, n.disk, n.snaps, c.net.Join(n.addr), c.configuration())
		if !errors.Is(err, io.ErrClosedPipe) || len(fsm.list()) != 1 {
			t.Errorf("the recovery has applied %q, and returned %v", fsm.list(), err)
		}
		if snapshots, _ := n.snaps.List(); len(snapshots) > 0 {
			t.Error("the recovery has stored a snapshot")
		}
		if n.start(); n.CurrentTerm() != term {
			t.Errorf("the term is %d, want %d", n.CurrentTerm(), term)
		}
		c.leader()
		c.expect("a", "bad", "b")
	})
}

type panickingJournal struct{ *journal }

func (panickingJournal) Apply(*raft.Log) any { panic("a bug") }

func TestPanicNamesServerAndEntry(t *testing.T) {
	if os.Getenv("PANIC_IN_APPLY") != "" {
		bubble(t, options{size: 1, prepare: func(n *node) {
			n.user = func(j *journal) raft.FSM { return panickingJournal{j} }
		}}, func(t *testing.T, c *cluster) { c.leader().apply("a") })
		return
	}
	child := exec.Command(os.Args[0], "-test.run", "^"+t.Name()+"$")
	child.Env = append(os.Environ(), "PANIC_IN_APPLY=1")
	out, err := child.CombinedOutput()
	for _, want := range []string{`the FSM of server "n1" has panicked while applying entry 3: a bug`, "panickingJournal.Apply"} {
		if err == nil || !strings.Contains(string(out), want) {
			t.Fatalf("the process has ended with %v, and its output lacks %q:\n%s", err, want, out)
		}
	}
}
