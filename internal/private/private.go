// Package private has the hooks by which the packages of this module reach each other's unexported
// parts, without adding to the public API. The package that owns a part sets its hook in an init
// function. A parameter or result has the type any where the real type would close a cycle of
// imports.
package private

import (
	"context"
	"sync/atomic"

	"github.com/hashicorp/raft/internal/metrics"
	"github.com/hashicorp/raft/internal/pacing"
	"github.com/hashicorp/raft/internal/snapdir"
	"github.com/hashicorp/raft/internal/vfs"
)

// Package raft sets these hooks.
var (
	// OpenSnapshots opens a *raft.FileSnapshotStore on the given file system. Tests use that, and
	// so does raftadmin, which inspects a server's files through [vfs.ReadOnly].
	OpenSnapshots func(fsys vfs.FS, base string, retain int) (any, error)

	// SnapshotFilesOf returns the Store inside a *raft.FileSnapshotStore.
	SnapshotFilesOf func(snapshots any) *snapdir.Store

	// WatchSpace makes a node monitor the free disk space of a *raft.FileSnapshotStore. The store
	// must not be in use yet.
	WatchSpace func(snapshots any, watch vfs.SpaceWatch)

	// SnapshotBySize lets the node of a *raft.FileSnapshotStore schedule its snapshots by the rule.
	// The store must have a watch that limits the log, and must not be in use yet.
	SnapshotBySize func(snapshots any, rule pacing.SnapshotRule)

	// MarkJoinListAsStored notes in a *raft.Config that JoinCluster will get a list from the disk, so
	// that the node does not ask to be moved.
	MarkJoinListAsStored func(conf any)

	// CopyTLS copies a *raft.TransportTLS. While a transport uses the copy, SetSecret takes the
	// original for in use too.
	CopyTLS func(settings any) any

	// CountInto makes the nodes of a *raft.Coordinator add to a host's totals. The Coordinator must
	// have no node yet.
	CountInto func(coordinator any, host *metrics.Totals)

	// AwaitAnswers waits until a *raft.NetworkTransport or *raft.GroupTransport has sent the
	// answers to the forwarded commands that have begun to arrive, until ctx is done, and for two
	// seconds at most. For any other transport it returns at once.
	AwaitAnswers func(ctx context.Context, trans any)

	// BudgetOfCoordinator returns the memory budget of a *raft.Coordinator.
	BudgetOfCoordinator func(coordinator any) *pacing.Budget
)

// ShutDownNode is Shutdown for a *raftnode.Node. It calls afterTransfer once the node has no
// leadership to transfer, before it waits for anything else. Package raftnode sets the hook.
var ShutDownNode func(ctx context.Context, node any, afterTransfer func()) error

// OpenLog opens a *raftwal.Store on the given file system, for the same callers as OpenSnapshots.
// Package raftwal sets the hook.
var OpenLog func(fsys vfs.FS, dir string) (any, error)

// LogFilesOf returns the files of a *raftwal.Store on the operating system's file system, and nil
// for any other store. Package raftwal sets the hook.
var LogFilesOf func(log any) LogFiles

// LogFiles are the files of a log that is in use.
type LogFiles interface {
	// Verify reads from source all that the next start would read. It returns the first damage that
	// two reads have shown, or else the reason why it could not read a file; see [vfs.ShowsDamage].
	Verify(source vfs.Source) error

	// CheckNames returns an error if a file was deleted, moved or replaced; see wal.CheckNames.
	CheckNames() error

	// AwaitRemovals waits until the files that the log has given up are gone.
	AwaitRemovals()

	// SyncRemovals ensures that a power cut brings no removed file back.
	SyncRemovals() error

	// WatchReads makes the log call failed, which must not block, whenever it can't read an entry
	// that it has.
	WatchReads(failed func(error))
}

// Package raftgroups sets these hooks.
var (
	// OpenHost starts a *raftgroups.Host on the given file system. config must be a
	// raftgroups.Config. The file system may have two optional methods: Space() vfs.Space reports
	// the disk space, and SegmentSize() int64 sets the size of the shared log's files.
	OpenHost func(config any, disk vfs.FS) (any, error)

	// BudgetOfHost returns the memory budget of a *raftgroups.Host.
	BudgetOfHost func(host any) *pacing.Budget

	// TotalsOfHost returns the totals of a *raftgroups.Host, for all groups that it has run.
	TotalsOfHost func(host any) *metrics.Totals

	// CallerOf returns the hostcall.Caller of a *raftgroups.Host.
	CallerOf func(host any) any
)

// RefusedTickets counts the tickets that raftonce has refused in this process. An FSM need not pass
// a refusal on in its response, so the simulations have no other way to notice one.
var RefusedTickets atomic.Uint64
