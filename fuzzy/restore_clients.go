package fuzzy

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/archive"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file has the clients of the random restore scenarios, and checks the results that those
// clients get. The linearizability check treats the whole FSM state as the value of one key.

const stateKey = "state"

// perform runs a client's request and records it for the linearizability check. The function call
// sends the request to the given replica, and returns the FSM state that the client saw, if any.
func (r *restores) perform(at *replica, op rafttest.Operation, call func(context.Context) (string, error)) error {
	ctx, cancel := context.WithTimeout(context.Background(), 2*electionTimeout)
	defer cancel()
	op.Server = raft.ServerID(at.name)
	begun := r.operations.Begin(op)
	seen, err := call(ctx)
	if ledgerOf(at).hasCrashed() {
		err = rafttest.ErrCrashed
	}
	r.operations.End(begun, func(op *rafttest.Operation) { op.Outcome, op.Err, op.Result = rafttest.OutcomeOf(err), err, seen })
	r.tell("%v", begun)
	return err
}

func ledgerOf(r *replica) *ledger { return r.fsm.(*ledger) }

// newWord returns a unique string for a write or a restore to put into the FSM state.
func (r *restores) newWord() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.commands++
	return fmt.Sprintf("%s %d,", r.lineage, r.commands)
}

func change(op, word string) rafttest.Operation {
	return rafttest.Operation{Kind: rafttest.Write, Command: fmt.Appendf(nil, "%s %s %s", op, stateKey, word)}
}

// append proposes a command that appends a unique word to the FSM state. The given replica need not
// be the leader. While the cluster gets no commands, append reads the state instead.
func (r *restores) append(at *replica) error {
	if r.lineage.isIdle.Load() {
		return r.observe(at, at, readAtIndex)
	}
	word := r.newWord()
	return r.perform(at, change("append", word), func(ctx context.Context) (string, error) {
		response, _, err := at.Propose(ctx, []byte(word))
		state, _ := response.(string)
		return state, err
	})
}

// submit passes a command to Apply, and returns as soon as Apply has returned. The outcome is
// recorded in the background. While the cluster gets no commands, submit does nothing.
func (r *restores) submit(at *replica) {
	if r.lineage.isIdle.Load() {
		return
	}
	word := r.newWord()
	returned := make(chan struct{})
	apply := func(context.Context) (string, error) {
		future := at.Apply([]byte(word), electionTimeout)
		close(returned)
		if err := future.Error(); err != nil {
			return "", err
		}
		return future.Response().(string), nil
	}
	r.calls.Go(func() {
		err := r.perform(at, change("append", word), apply)
		if errors.Is(err, raft.ErrAbortedByRestore) {
			r.count(commandAborted)
		}
	})
	<-returned
	r.mu.Lock()
	defer r.mu.Unlock()
	r.submitted = append(r.submitted, word)
}

// supersede records that no command submitted so far may be applied to the given restored state.
func (r *restores) supersede(restored string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.superseded[restored] = slices.Clone(r.submitted)
}

// checkOrder reports a failure if an FSM's state stems from a restore, and has a command that was
// submitted before that restore. Linearizability allows this if the command's future was pending.
func (r *restores) checkOrder(srv *server, state string) {
	words := strings.SplitAfter(state, ",")
	r.mu.Lock()
	superseded := r.superseded[words[0]]
	r.mu.Unlock()
	for _, word := range words[1:] {
		if slices.Contains(superseded, word) {
			r.fail(overtaken, "%s has %q in %q", srv.id, word, state)
		}
	}
}

// observe reads the FSM state of the replica "at". The parameter "how" selects one of three
// methods: read after ReadIndex, read after WaitApplied, or take a backup. The index for
// WaitApplied comes from the replica "other".
func (r *restores) observe(at, other *replica, how event) error {
	err := r.perform(at, rafttest.Operation{Kind: rafttest.Read, Query: stateKey, Via: string(how)}, func(ctx context.Context) (string, error) {
		switch how {
		case backedUp:
			return backUp(ctx, at)
		case readAtIndex:
			_, err := at.ReadIndex(ctx)
			return ledgerOf(at).state(), err
		default:
			index, err := other.ReadIndex(ctx)
			if err == nil {
				// Simulates the time that the client needs to go from one server to the other.
				time.Sleep(10 * restoreTime)
				err = at.WaitApplied(ctx, index)
			}
			return ledgerOf(at).state(), err
		}
	})
	if err == nil {
		r.count(how)
	}
	return err
}

// backUp takes a backup on the given replica, and returns the FSM state that the backup contains.
func backUp(ctx context.Context, at *replica) (string, error) {
	var backup bytes.Buffer
	if err := at.Backup(ctx, &backup); err != nil {
		return "", err
	}
	content, err := archive.NewReader(&backup)
	if err != nil {
		return "", err
	}
	state, err := io.ReadAll(content)
	return string(state), err
}

// upload is a reader that delivers a restore's input slowly.
type upload struct {
	io.Reader
	reached func(event)
}

func (u upload) Read(p []byte) (int, error) {
	u.reached(lostReading)
	time.Sleep(restoreTime)
	return u.Reader.Read(p)
}

// restoreAt replaces the cluster's state. It calls RestoreBackup if isArchive is set, and Restore
// otherwise. If isTruncated is set, the call gets only the first half of its input.
func (r *restores) restoreAt(at *replica, state string, isArchive, isTruncated bool) {
	meta := &raft.SnapshotMeta{Version: raft.SnapshotVersionMax, Size: int64(len(state))}
	input := bytes.NewBufferString(state)
	if isArchive {
		text, err := json.Marshal(meta)
		input.Reset()
		r.succeeds(errors.Join(err, archive.Write(input, text, strings.NewReader(state), meta.Size)), "archive.Write", state)
	}
	if isTruncated {
		input.Truncate(input.Len() / 2)
	}
	r.supersede(state)
	err := r.perform(at, change("restore", state), func(ctx context.Context) (string, error) {
		if isArchive {
			return "", at.RestoreBackup(ctx, upload{input, r.reached})
		}
		return "", at.Restore(meta, upload{input, r.reached}, electionTimeout)
	})
	switch hasNoEffect := errors.Is(err, raft.ErrNoEffect); {
	case err == nil:
		r.count(restoreDone)
	case hasNoEffect && errors.Is(err, errRefused):
		r.count(restoreRolledBack)
	case hasNoEffect:
		r.count(restoreWithoutEffect)
	}
}

// checkOperations reports a failure unless the recorded writes, restores and reads are
// linearizable.
//
// Operations with an unknown outcome would multiply the orderings that the check must try, so
// checkOperations first infers their outcomes. Each such operation writes a unique word. If some
// call has returned a state that contains the word, the operation took effect before that call
// returned. The operation's response must have been the part of that state up to and including the
// word. If no call has returned the word, the operation is left out of the check.
func (r *restores) checkOperations() {
	ops := r.operations.Operations()
	decided := filter(ops, func(op rafttest.Operation) bool { return op.Outcome == rafttest.Done })
	slices.SortFunc(decided, func(a, b rafttest.Operation) int { return cmp.Compare(a.Return, b.Return) })
	witnesses := slices.Clone(decided)
	for _, op := range ops {
		if op.Kind != rafttest.Write || op.Outcome != rafttest.Unknown {
			continue
		}
		c := parseCommand(op.Command)
		i := slices.IndexFunc(witnesses, func(w rafttest.Operation) bool { return strings.Contains(w.Result.(string), c.value) })
		if c.op == "restore" {
			r.count(map[bool]event{true: openRestoreSeen, false: openRestoreUnseen}[i >= 0])
		}
		if i >= 0 {
			before, _, _ := strings.Cut(witnesses[i].Result.(string), c.value)
			op.Outcome, op.Result, op.Return = rafttest.Done, c.response(before), witnesses[i].Return
			decided = append(decided, op)
		}
	}
	// Virtual time does not advance during the check, so the check cannot time out.
	if _, err := search(decided); err != nil {
		r.fail(notLinearizable, "%v", err)
	}
}
