package raft

import (
	"errors"
	"fmt"
	"runtime"
	"strings"
	"testing"
	"weak"

	"github.com/hashicorp/raft/internal/protocol/undecided"
)

// awaitedEntries determines the outcome of a forwarded command from the command's index and term.
// Each test case is a list of events. "3@2" applies entry 3 of term 2. "snapshot:3@2" restores a
// snapshot. "await:3@2" waits for the command with that index and term. "owe" forwards the command
// to the leader, and "settle" delivers the leader's answer.
func TestAwaitedEntries(t *testing.T) {
	for _, tt := range []struct {
		story string
		want  error
	}{
		{"2@2 await:3@2 3@2", nil},
		{"2@2 await:3@2 3@3", errOverwritten},
		{"2@2 await:5@2 3@3", errOverwritten}, // A log that has 3@3 cannot have 5@2.
		{"owe 2@2 3@3 await:5@2 settle", errOverwritten},
		// The snapshot may come from a user's Restore, for instance.
		{"2@2 await:3@2 snapshot:3@2", undecided.ErrCovered},
		{"2@2 await:3@2 snapshot:5@3", undecided.ErrCovered},
		{"2@2 await:7@2 snapshot:5@3", errOverwritten},
		{"2@2 await:3@2", errPending},
		{"2@2 await:4@2 3@2", errPending},

		// In the following cases the leader's answer arrives after the entry has been applied.
		{"owe 2@2 3@2 4@2 await:3@2 settle", nil},
		{"owe 2@2 3@3 4@3 await:3@2 settle", errOverwritten},
		{"owe 2@2 3@2 snapshot:4@2 await:3@2 settle", undecided.ErrCovered},
		{"owe 2@2 3@2 many await:3@2 settle", undecided.ErrCovered},
		{"owe 2@2 3@2 settle await:3@2", undecided.ErrCovered},
		{"2@2 await:3@2 close", ErrRaftShutdown},
		{"2@2 close await:3@2", ErrRaftShutdown},
	} {
		var w awaitedEntries
		f := newLogFuture(Log{})
		for step := range strings.FieldsSeq(tt.story) {
			what, at, _ := strings.Cut(step, ":")
			switch what {
			case "owe":
				w.BeginBatch()
			case "settle":
				w.EndBatch()
			case "close":
				w.Close(ErrRaftShutdown)
			case "many":
				for i := range uint64(undecided.MaxRecent) {
					w.applied(appliedEntry{id: entryID{4 + i, 2}})
				}
			case "await":
				id := parseID(t, at)
				f.log.Index, f.log.Term = id.index, id.term
				w.await(f)
			case "snapshot":
				id := parseID(t, at)
				w.Restored(id.index, id.term)
			default:
				w.applied(appliedEntry{id: parseID(t, what), response: what})
			}
		}
		done, err := f.completed()
		if !done {
			err = errPending
		}
		if !errors.Is(err, tt.want) || err == nil && f.response != "3@2" {
			t.Errorf("%s: %v, response %v, want %v", tt.story, err, f.response, tt.want)
		}
		if done && w.IsActive() {
			t.Errorf("%s: the FSM runner still reports entries after the command has ended", tt.story)
		}
	}
}

var errPending = errors.New("pending")

// A leader accepts a forwarded command only from a member, and only for its own term (R22).
func TestWhoseCommandsALeaderTakes(t *testing.T) {
	s := newStage(t)
	for _, line := range []string{"cluster 2", "lead n1"} {
		s.do(strings.Fields(line))
	}
	l := s.node("n1").raft.leadership
	for _, tt := range []struct {
		from ServerID
		term uint64
		want error
	}{
		{"n2", l.term, nil},
		{"n2", l.term - 1, ErrNotLeader},
		{"stranger", l.term, errNotMember},
	} {
		if got := l.checkForwarder(&receivedBatch{from: tt.from, term: tt.term}); got != tt.want {
			t.Errorf("a command of %s in term %d: %v, want %v", tt.from, tt.term, got, tt.want)
		}
	}
}

// staged returns a cluster whose first server leads.
func staged(t *testing.T, cluster string) *stage {
	s := newStage(t)
	for _, line := range []string{cluster, "lead n1"} {
		s.do(strings.Fields(line))
	}
	return s
}

// Commands that their callers abandoned while there was no leader do not delay the next command,
// even if they fill several batches.
func TestGivenUpCommandsHoldUpNobody(t *testing.T) {
	s := staged(t, "cluster 3")
	n := s.node("n2")
	for range 3 {
		f := newLogFuture(Log{Data: make([]byte, forwardBytes)})
		f.claim.Store(givenUp)
		n.raft.toForward.put(f, 0)
	}
	f := n.propose("x")
	s.run(nil)
	if done, err := f.completed(); !done || err != nil {
		t.Errorf("the next command is done: %t, error %v; want success", done, err)
	}
}

// forwarded returns a request with which a follower forwards one command to the leader. The request
// has the given term and sequence number.
func forwarded(from string, term, number uint64) *ForwardRequest {
	return &ForwardRequest{
		RPCHeader: RPCHeader{ProtocolVersion: 3, ID: []byte(from)},
		Kind:      ForwardCommands, Term: term, Session: 1, Number: number, Commands: [][]byte{[]byte("x")},
	}
}

// If a follower resends a forwarded request while waiting for the answer, the leader keeps only one
// copy of the request.
func TestRepeatedForwardIsNotKept(t *testing.T) {
	s := staged(t, "cluster 2")
	r := s.node("n1").raft
	var again weak.Pointer[ForwardRequest]
	for range 2 {
		req := forwarded("n2", r.hardState.term, 1)
		again = weak.Make(req)
		r.received.admit(r.shared, RPC{Command: req, RespChan: make(chan RPCResponse, 1)}, req)
	}
	runtime.GC()
	if again.Value() != nil {
		t.Error("the second request is still in memory")
	}
	runtime.KeepAlive(s)
}

// A leader remembers forwarded batches only for members, so strangers cannot use up its memory.
func TestStrangersAreNotRemembered(t *testing.T) {
	s := staged(t, "cluster 2")
	r := s.node("n1").raft
	for i := range 100 {
		req := forwarded(fmt.Sprint("stranger", i), r.hardState.term, 1)
		r.received.admit(r.shared, RPC{Command: req, RespChan: make(chan RPCResponse, 1)}, req)
	}
	if n := len(r.received.last); n > 0 {
		t.Errorf("%d strangers are remembered", n)
	}
}
