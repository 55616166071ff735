package raftstate

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftonce"
)

// Call applies a command to the service's state, and returns its result. It works on every server,
// and blocks until this server has applied the command or ctx is done. It retries across lost
// answers and changes of the leader, and the command still takes effect only once.
//
// If the command returns an error, Call's error has the same text, and matches [ErrRejected] and
// the errors of [NewRejection] that the command's error wraps.
//
// An error that matches [raft.ErrNoEffect] means that the command has changed nothing, and never
// will. Every rejection matches it, and so do these errors:
//
//   - the command is of a new version, and a server is still old or silent ([raft.ErrOldVersion]);
//   - the command has panicked in Call's dry run (its trial) on a copy of the local state; that
//     leaves the required version as it is, and also matches ErrOldVersion if a server is old;
//   - the command's type was not passed to [New];
//   - the errors that [raft.Raft.Propose] lists as having no effect.
//
// After any other error the command has taken effect once or not at all, and may still take effect.
// That happens if ctx ends, this server stops, a backup is restored during the call, or servers
// restart 64 times while an answer is missing. To retry safely after such an error, use [CallOnce].
//
// A restore undoes the commands that the backup lacks. A call that is still retrying may then take
// effect in the restored state.
func Call[S, R any](ctx context.Context, r *Replica[S], command Command[S, R]) (R, error) {
	return call(ctx, r, command, envelope{})
}

// maxKeySize limits the key of CallOnce, which usually comes from a client.
const maxKeySize = 1024

// CallOnce is like [Call], for a request that the service's own client may repeat, on any server.
// The client chooses a unique key of 1 to 1,024 bytes. For the time keep after the first call with
// that key, an equal command gets the first call's result or rejection, and is not applied again. A
// different command is rejected with [ErrKeyReused]. A key of another length is rejected too.
//
// If the command itself was rejected, a client needs a new key to try again. After ErrKeyReused the
// first command may have taken effect, so a new key can apply a request twice. To replace a command
// while its keys are in use, follow "Replace a command" in docs/raftstate.md.
//
// The key and the outcome take memory until a timer removes them; see [Tx.After] for its precision.
// The restore of a backup forgets later keys, along with the effects of their commands. An error
// that matches [raft.ErrNoEffect] says nothing about other calls with the key.
func CallOnce[S, R any](ctx context.Context, r *Replica[S], key string, keep time.Duration, command Command[S, R]) (result R, err error) {
	switch {
	case key == "" || len(key) > maxKeySize:
		return result, &rejection{text: fmt.Sprintf("raftstate: the key of CallOnce has %d bytes, and needs 1 to %d", len(key), maxKeySize)}
	case keep <= 0:
		return result, notProposedError{fmt.Errorf("raftstate: CallOnce cannot keep a key for %v: pass the time for which clients retry", keep)}
	}
	return call(ctx, r, command, envelope{Key: key, Keep: keep})
}

// call implements Call and CallOnce. It checks the command's version, tries the command in a dry
// run, proposes it, and decodes its result or rejection. env has the key of CallOnce, if any.
func call[S, R any](ctx context.Context, r *Replica[S], command Command[S, R], env envelope) (result R, err error) {
	t, err := r.fsm.machine.typeOf(command)
	if err != nil {
		return result, notProposedError{err}
	}
	input := copyAny(t.input, reflect.ValueOf(command))
	if err := r.checkBeforePropose(ctx, t, input, env.Key); err != nil {
		return result, notProposedError{err}
	}
	answer, err := r.propose(ctx, t.encodeBody(input), env)
	if err != nil {
		return result, err
	}
	if answer.Rejected {
		return result, &rejection{answer.Reason.Names, answer.Reason.Text}
	}
	if err := decode([]byte(answer.Value), t.result, valueAt(&result)); err != nil {
		return *new(R), fmt.Errorf("raftstate: the command %q was applied, but its recorded result is unreadable: %w", t.name, err)
	}
	return result, nil
}

// checkBeforePropose returns nil if a command may be proposed: [raft.Raft.RequireVersion] has
// confirmed that all servers support the command's version, and the command does not panic in a dry
// run on the local state. key is the key of CallOnce, or empty.
func (r *Replica[S]) checkBeforePropose(ctx context.Context, t *commandType, input reflect.Value, key string) error {
	// Once a server has stored a required version, it cannot run an older binary. A command that
	// would raise that version must therefore first pass a dry run on the current state.
	raisesVersion := t.version > r.fsm.current.Load().Version && t.version > r.Node.Status().RequiredVersion
	// A server that may lag catches up first. Its call could otherwise be refused as older than the
	// records that detect duplicates, and if that refusal were lost, the outcome would be unknown.
	if r.calls.mayStateBeStale() || raisesVersion {
		if _, err := r.Node.ReadIndex(ctx); err != nil {
			return err
		}
	}
	if raisesVersion {
		if err := r.dryRun(ctx, t, input, key); err != nil {
			return r.addErrOldVersion(ctx, t.version, err)
		}
	}
	if err := r.Node.RequireVersion(ctx, t.version); err != nil {
		return err
	}
	return r.dryRun(ctx, t, input, key)
}

// addErrOldVersion makes the error of a failed dry run match raft.ErrOldVersion too, if the leader
// knows of a server that is silent or lacks the version. A caller that falls back to an older
// command then keeps working during the upgrade.
func (r *Replica[S]) addErrOldVersion(ctx context.Context, version uint64, failure error) error {
	_, id := r.Node.LeaderWithID()
	leader, err := r.Node.MemberStatus(ctx, id)
	isOld := func(m raft.Member) bool { return m.Replication != nil && m.Replication.Version < version }
	if err == nil && (leader.Version < version || slices.ContainsFunc(leader.Members, isOld)) {
		return fmt.Errorf("%w; also, %w", failure, raft.ErrOldVersion)
	}
	return failure
}

// dryRun runs a command on a copy of the local state, and fails if the command panics. A command
// that would halt or hang all servers thus usually stays out of the log. The check is not certain,
// because other commands may change the state first. key is the key of CallOnce, or empty.
func (r *Replica[S]) dryRun(ctx context.Context, t *commandType, input reflect.Value, key string) error {
	if r.dryRunOnce(t, input, key) == nil {
		return nil
	}
	if _, err := r.Node.ReadIndex(ctx); err != nil { // The panic may be due to an outdated state.
		return err
	}
	if failure := r.dryRunOnce(t, input, key); failure != nil {
		r.fsm.logger.Error("a command has panicked in its trial, and was not proposed", "error", failure, "stack", string(failure.stack))
		return failure
	}
	return nil
}

// dryRunOnce runs a command on a copy of the local state, and returns its panic, if any. key is the
// key of CallOnce, or empty. The command is skipped if an outcome is already recorded for key.
func (r *Replica[S]) dryRunOnce(t *commandType, input reflect.Value, key string) *panicError {
	img := &r.fsm.current.Load().image
	if img.Keys.tree.Get(key) != nil {
		return nil // The command will not run again.
	}
	_, failure := r.fsm.machine.runOnCopy(img, t, copyAny(t.input, input), img.Index+1, time.Now())
	return failure
}

// propose proposes the log entry of a call, repeatedly if need be, and returns the command's result
// or rejection. After an error the command may still take effect.
func (r *Replica[S]) propose(ctx context.Context, body []byte, env envelope) (answer *outcome, err error) {
	// Number the call, so that the servers detect duplicates.
	r.calls.begin(&env)
	defer func() { r.calls.end(&env, answer != nil) }()
	for {
		// The servers compare this index with the records of calls that they have evicted, to
		// decide whether the call could be a duplicate.
		env.At = r.fsm.current.Load().Index
		node := countingNode{Node: r.Node}
		response, _, err := raftonce.Propose(ctx, &node, r.fsm.machine.encodeEntry(body, env))
		if err != nil {
			return nil, err
		}
		// A response without an outcome is a refusal: this entry has not run the command.
		if answer, ok := response.(*outcome); ok {
			return answer, nil
		}
		if node.proposals > 1 {
			return nil, fmt.Errorf("raftstate: the outcome of the call is unknown: an answer was lost, and %v", response)
		}
		// The call's only entry was refused, so the call can begin anew on the state after that
		// entry.
	}
}

// A countingNode counts the proposals that raftonce.Propose makes for a call. After more than one,
// a refused entry does not prove that the command has never run.
type countingNode struct {
	raftonce.Node
	proposals int
}

func (n *countingNode) Propose(ctx context.Context, data []byte) (any, uint64, error) {
	n.proposals++
	return n.Node.Propose(ctx, data)
}

// A notProposedError is the error of a call that has ended before its command was proposed.
type notProposedError struct{ cause error }

func (e notProposedError) Error() string { return e.cause.Error() }

func (e notProposedError) Unwrap() []error { return []error{e.cause, raft.ErrNoEffect} }
