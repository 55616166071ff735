package raftstate

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"strings"
	"sync/atomic"

	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/raft"
)

// An fsm is one server's [raft.ComparableFSM]. After each entry it publishes a new immutable copy
// of the replicated data, which readers use without a lock.
type fsm[S any] struct {
	machine   *Machine[S]
	logger    hclog.Logger
	published atomic.Pointer[view[S]]
	schedule  *schedule      // This server's deadlines for the replicated timers.
	notifier  changeNotifier // The notifier wakes the callers of Replica.Wait.

	// afterRestore is called after each Restore, to start waiting for the snapshot's commit.
	afterRestore atomic.Pointer[func()] // The function is nil before the node runs.
}

// A view is the replicated data as readers see it at one moment. It never changes.
type view[S any] struct {
	image[S]
	// lastRestore tracks whether the snapshot of the last FSM.Restore is committed. It is nil if
	// there was no restore before the view.
	lastRestore *restoreStatus[S]
}

// newFSM returns a state machine with an empty state and no timers.
func newFSM[S any](m *Machine[S], logger hclog.Logger) *fsm[S] {
	f := &fsm[S]{machine: m, logger: logger, schedule: newSchedule()}
	f.published.Store(new(view[S]))
	return f
}

// Apply applies a log entry to a copy of the replicated data, and publishes the copy. It then
// updates this server's schedule of timers, and wakes the callers of Wait. An unreadable entry or a
// panic of the command halts the node.
func (f *fsm[S]) Apply(l *raft.Log) any {
	// This entry is committed, so a snapshot that was restored before it is committed too, and
	// Replica.Local may show it.
	f.published.Load().lastRestore.markCommitted()
	if !bytes.HasPrefix(l.Data, f.machine.entryPrefix) {
		return f.handleForeignEntry(l)
	}
	e, err := f.machine.decodeEntry(l.Data)
	if err != nil {
		return raft.Halt(fmt.Errorf("raftstate: %w", err))
	}
	next := *f.published.Load()
	applier := entryApplier[S]{machine: f.machine, replicated: &next.image, entry: e, index: l.Index, appendedAt: l.AppendedAt}
	response, panicErr := applier.apply()
	if panicErr != nil {
		f.logger.Error("a committed command has panicked", "index", l.Index, "error", panicErr, "stack", string(panicErr.stack),
			"hint", "start a binary that mends the panic; it continues with this command")
		return raft.Halt(panicErr)
	}
	if result, ok := response.(*outcome); ok && result.Rejected && e.Timer != "" {
		f.logger.Warn("the command of a timer was rejected", "index", l.Index, "timer", strings.TrimPrefix(e.Timer, userTimerPrefix),
			"command", e.command.name, "error", result.Reason.Text)
	}
	f.published.Store(&next)
	f.schedule.applyChanges(l.Index, applier.timerChanges)
	f.notifier.notify()
	return response
}

// handleForeignEntry handles a log entry that is not of this service. If no entry of the service
// came before, it halts the node: the log belongs to another state machine, and a snapshot of the
// empty state would destroy that data. Otherwise it logs the entry and returns an error as the
// response, because a stray proposal must not stop the service.
func (f *fsm[S]) handleForeignEntry(l *raft.Log) any {
	err := fmt.Errorf("raftstate: the entry is not of the service %q, but begins with %#.40q", f.machine.service, l.Data)
	if f.published.Load().Index == 0 {
		return raft.Halt(fmt.Errorf("%w: use a directory and a cluster of this service", err))
	}
	f.logger.Warn("ignoring an entry that is not of this service", "index", l.Index, "error", err)
	return err
}

// Snapshot captures the current replicated data, which is immutable, and so needs no copy.
func (f *fsm[S]) Snapshot() (raft.FSMSnapshot, error) {
	v := f.published.Load()
	const isDigest = false
	return raft.SnapshotFunc(func(w io.Writer) error { return f.machine.writeSnapshot(w, &v.image, isDigest) }), nil
}

// Digest returns the name of the snapshot format, and a function that hashes the current replicated
// data. The hash omits the texts and names of commands' errors, which may differ between binaries.
func (f *fsm[S]) Digest() (scheme string, sum func(context.Context) ([]byte, error)) {
	v := f.published.Load()
	return snapshotFormat, func(ctx context.Context) ([]byte, error) {
		hash := sha256.New()
		const isDigest = true
		if err := f.machine.writeSnapshot(contextWriter{ctx, hash}, &v.image, isDigest); err != nil {
			return nil, err
		}
		return hash.Sum(nil), nil
	}
}

// Restore replaces the state and the schedule of timers with those of a snapshot, and wakes the
// callers of Wait. It leaves the state unchanged if it fails.
func (f *fsm[S]) Restore(r io.ReadCloser) error {
	defer r.Close()
	replicated, err := f.machine.readSnapshot(r)
	if err != nil {
		return fmt.Errorf("raftstate: %w", err)
	}
	// The snapshot may be a backup that is not committed yet. Keep the last committed state, which
	// Replica.Local returns until then.
	restore, previous := new(restoreStatus[S]), *f.published.Load().committedState()
	restore.previousState.Store(&previous)
	f.published.Store(&view[S]{replicated, restore})
	if watchCommit := f.afterRestore.Load(); watchCommit != nil {
		(*watchCommit)()
	}
	f.schedule.replaceAll(replicated.Timers)
	f.notifier.notify()
	return nil
}

// A contextWriter fails once its context is done.
type contextWriter struct {
	ctx context.Context
	dst io.Writer
}

func (w contextWriter) Write(p []byte) (int, error) {
	if err := w.ctx.Err(); err != nil {
		return 0, err
	}
	return w.dst.Write(p)
}
