package raftstate

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/handoff"
	"github.com/hashicorp/raft/raftstate/internal/btree"
)

// An fsm is one server's [raft.ComparableFSM]. After each entry it publishes a new immutable copy
// of the state, which readers use without a lock. The tables of calls, keys and timers have few
// readers, and change in place.
type fsm[S any] struct {
	machine   *Machine[S]
	logger    hclog.Logger
	published atomic.Pointer[view[S]]
	schedule  *schedule      // This server's deadlines for the replicated timers.
	notifier  changeNotifier // The notifier wakes the callers of Replica.Wait.
	changes   handoff.Signal // The signal wakes the feeds of Replica.Watch.

	// afterRestore is called after each Restore, to start waiting for the snapshot's commit.
	afterRestore atomic.Pointer[func()] // The function is nil before the node runs.

	applier entryApplier[S] // It is zero outside of Apply, and is here to save its allocation.

	// mu keeps the tables in step with the published view, and is never held while a command runs.
	// Only Apply and Restore change the tables, so they read them without the lock.
	mu     sync.Mutex
	calls  sessions
	keys   Map[string, keyRecord]
	timers Map[string, timer]
	owner  btree.Owner // Its nodes in the tables are in no frozen image.
}

// A view is the part of an image that readers see, at one moment. It never changes.
type view[S any] struct {
	Index, Version uint64
	State          S
	number         uint64 // The views of one fsm are numbered in their order.

	// lastRestore tracks whether the snapshot of the last FSM.Restore is committed. It is nil if
	// there was no restore before the view.
	lastRestore *restoreStatus[S]
}

// newFSM returns a state machine with an empty state and no timers.
func newFSM[S any](m *Machine[S], logger hclog.Logger) *fsm[S] {
	f := &fsm[S]{machine: m, logger: logger, schedule: newSchedule(), owner: btree.NewOwner()}
	f.published.Store(new(view[S]))
	return f
}

// current returns the replicated data, whose tables the next entry changes.
func (f *fsm[S]) current() image[S] {
	v := f.published.Load()
	return image[S]{v.Index, v.Version, v.State, f.calls, f.keys, f.timers}
}

// freeze returns a copy of the replicated data that never changes. It takes constant time: with a
// new owner, later entries copy each node of the tables before they first change it.
func (f *fsm[S]) freeze() image[S] {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.owner = btree.NewOwner()
	return f.current()
}

// publish replaces the replicated data, and shows its state to readers. The caller holds the lock.
func (f *fsm[S]) publish(replicated *image[S], lastRestore *restoreStatus[S]) {
	f.calls, f.keys, f.timers = replicated.Calls, replicated.Keys, replicated.Timers
	f.published.Store(&view[S]{replicated.Index, replicated.Version, replicated.State, f.published.Load().number + 1, lastRestore})
}

// hasKey reports whether an idempotency key of CallOnce has a recorded outcome.
func (f *fsm[S]) hasKey(key string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.keys.tree.Get(key) != nil
}

// Apply applies a log entry to a copy of the replicated data, and publishes the copy. It then
// updates this server's schedule of timers, and wakes the callers of Wait. An unreadable entry or a
// panic of the command halts the node.
func (f *fsm[S]) Apply(l *raft.Log) any {
	// This entry is committed, so a snapshot that was restored before it is committed too, and
	// Replica.Local may show it.
	lastRestore := f.published.Load().lastRestore
	lastRestore.markCommitted()
	if !bytes.HasPrefix(l.Data, f.machine.entryPrefix) {
		return f.handleForeignEntry(l)
	}
	applier, e := &f.applier, &f.applier.entry
	defer func() { *applier = entryApplier[S]{} }()
	if err := f.machine.decodeEntry(l.Data, e); err != nil {
		return raft.Halt(fmt.Errorf("raftstate: %w", err))
	}
	applier.machine, applier.replicated, applier.index, applier.appendedAt = f.machine, f.current(), l.Index, l.AppendedAt
	response, panicErr := applier.apply()
	if panicErr != nil {
		f.logger.Error("a committed command has panicked", "index", l.Index, "error", panicErr, "stack", string(panicErr.stack),
			"hint", "start a binary that mends the panic; it continues with this command")
		return raft.Halt(panicErr)
	}
	if result, ok := response.(*outcome); ok && result.Rejected && e.Timer != "" {
		f.logger.Warn("the command of a timer was rejected", "index", l.Index, "timer", userNameOf(e.Timer),
			"command", e.command.name, "error", result.Reason.Text)
	}
	f.mu.Lock()
	applier.writeTables(f.owner)
	f.publish(&applier.replicated, lastRestore)
	f.mu.Unlock()
	f.schedule.applyChanges(l.Index, applier.timerChanges)
	f.notifier.notify()
	f.changes.Fire()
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

// Snapshot captures the current replicated data, in constant time.
func (f *fsm[S]) Snapshot() (raft.FSMSnapshot, error) {
	frozen := f.freeze()
	const isDigest = false
	return raft.SnapshotFunc(func(w io.Writer) error { return f.machine.writeSnapshot(w, frozen, isDigest) }), nil
}

// Digest returns the name of the snapshot format, and a function that hashes the current replicated
// data. The hash omits the texts and names of commands' errors, which may differ between binaries.
func (f *fsm[S]) Digest() (scheme string, sum func(context.Context) ([]byte, error)) {
	frozen := f.freeze()
	return snapshotFormat, func(ctx context.Context) ([]byte, error) {
		hash := sha256.New()
		const isDigest = true
		if err := f.machine.writeSnapshot(contextWriter{ctx, hash}, frozen, isDigest); err != nil {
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
	f.mu.Lock()
	f.publish(&replicated, restore)
	f.mu.Unlock()
	if watchCommit := f.afterRestore.Load(); watchCommit != nil {
		(*watchCommit)()
	}
	f.schedule.replaceAll(replicated.Timers)
	f.notifier.notify()
	f.changes.Fire()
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
