package raft

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft/internal/attest"
	"github.com/hashicorp/raft/internal/backupcall"
	"github.com/hashicorp/raft/internal/codec/archive"
	"github.com/hashicorp/raft/internal/node/snapio"
	"github.com/hashicorp/raft/internal/redact"
)

// This file backs up and restores a cluster's state, in the archive format of
// github.com/hashicorp/raft-snapshot.

// Backup writes an archive of the state to w. The archive includes every write that any server
// acknowledged before the call. Backup works on any server: it takes a snapshot there, and blocks
// until the archive is written, logging its progress. After an error, including the end of ctx,
// discard the output. The archive records the cluster's ID and required version, the group and the
// time, which raftctl inspect shows. Backup fails with [ErrDiverged] on a server whose state has
// diverged. Up to eight cores compress the archive. With a SnapshotStore of your own,
// Shutdown ends a running backup.
func (r *Raft) Backup(ctx context.Context, w io.Writer) error {
	err := r.writeBackup(ctx, w)
	if err == nil {
		r.noteBackupDelivered()
	}
	return err
}

func (r *Raft) noteBackupDelivered() { r.lastBackup.Store(time.Now().Unix()) }

func (r *Raft) writeBackup(ctx context.Context, w io.Writer) error {
	meta, state, err := r.committedSnapshot(ctx)
	if err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	defer state.Close()
	own := r.Status()
	origin := archive.Origin{Group: own.Group, Time: time.Now().UTC(), RequiredVersion: r.versions.required.Load()}
	if own.Cluster != 0 {
		origin.Cluster = own.Cluster.String()
	}
	source := snapio.NewCounter(snapio.WithContext(ctx, trustedState{state, r.shared}))
	defer snapio.LogProgress(r.logger, "backup progress", source, meta.Size)()
	text, err := json.Marshal(struct {
		*SnapshotMeta
		archive.Origin
	}{meta, origin})
	if err == nil {
		err = archive.Write(archive.WithContext(ctx, w), text, source, meta.Size)
	}
	if err != nil {
		return fmt.Errorf("backup: %w", err)
	}
	return nil
}

// committedSnapshot opens a snapshot that has all acknowledged writes. It starts over if a Restore
// replaces the state meanwhile and is not committed yet, because the cluster may still give that
// state up (R39).
func (r *Raft) committedSnapshot(ctx context.Context) (*SnapshotMeta, io.ReadCloser, error) {
	for {
		if _, err := r.ReadIndex(ctx); err != nil {
			return nil, nil, err
		}
		meta, state, err := r.openTracked(func() (*SnapshotMeta, io.ReadCloser, error) { return r.takeAndOpenSnapshot(ctx) })
		// Some snapshot stores return the FSM's live state, which may be uncommitted.
		if err == nil && meta.Index > r.status().confirmedCommit {
			_, err = state.Close(), errStateMayBeUncommitted
		}
		if !errors.Is(err, errStateMayBeUncommitted) {
			return meta, state, err
		}
	}
}

// takeAndOpenSnapshot takes a snapshot for a backup, and opens it. If the FSM has not changed since
// the last snapshot, it opens the newest stored one that is complete and committed.
func (r *Raft) takeAndOpenSnapshot(ctx context.Context) (*SnapshotMeta, io.ReadCloser, error) {
	f := r.Snapshot()
	taken := make(chan error, 1)
	go func() { taken <- f.Error() }()
	select {
	case err := <-taken:
		switch {
		case err == nil:
			return f.Open()
		case !errors.Is(err, ErrNothingNewToSnapshot):
			return nil, nil, err
		}
	case <-ctx.Done():
		return nil, nil, ctx.Err()
	}
	all, err := listWithRetries(r.snaps, ctx.Done())
	if err != nil {
		return nil, nil, err
	}
	var minIndex uint64        // a snapshot below this index may lack acknowledged writes
	for _, meta := range all { // newest first
		switch {
		case meta.Index > r.status().confirmedCommit || meta.Index < minIndex:
			// This snapshot is not known to be committed, or is too old.
		case r.fsm.unfinishedSnapshots.has(meta):
			// Persist has not succeeded. Only another snapshot of the same state can stand in.
			minIndex = meta.Index
		default:
			return r.openWithRetries(lastEntryOf(meta), meta.ID)
		}
	}
	return nil, nil, ErrNothingNewToSnapshot
}

// RestoreBackup replaces the state of the cluster with an archive written by [Raft.Backup]. Like
// [Raft.Restore], it works on the leader and blocks until a majority of the voters has the state.
//
// The archive is first copied into the snapshot store and verified to its end, while the cluster
// keeps accepting writes; the progress is logged. If the archive is damaged, truncated or not a
// backup, or if ctx ends before it has been read, nothing changes and the error matches
// [ErrNoEffect]. Writes then wait while the leader takes a snapshot of the old state, so that it
// can roll back if the FSM refuses the new one; see Restore. A state that can't fit on the disk of
// the leader's [FileSnapshotStore] is refused before it is read, also without an effect.
//
// If ctx ends after the archive has been read, the restore goes on, and the call returns within a
// second with an error that leaves the outcome open. The call also returns then if a Read of backup
// hangs.
//
// If the archive records a required version, RestoreBackup calls [Raft.RequireVersion] with it
// after verifying the archive.
//
// The archive may come from raft-snapshot, or may have been repacked. If the state comes before the
// metadata and exceeds 8 MiB, it is buffered in a file in [os.TempDir]. The archive is refused if
// that file would nearly fill the disk.
func (r *Raft) RestoreBackup(ctx context.Context, backup io.Reader) error {
	if ctx == nil || backup == nil {
		return withoutEffect(errors.New("restoring a backup: the context or the reader is nil"))
	}
	// The end of the archive and the caller's giving up exclude each other: the first one decides.
	var isDecided atomic.Bool
	result := make(chan error, 1)
	go func() { result <- r.restoreBackup(ctx, backup, func() bool { return !isDecided.Swap(true) }) }()
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
	}
	select {
	case err := <-result:
		return err
	case <-time.After(restoreGrace):
	}
	if isDecided.Swap(true) {
		return fmt.Errorf("%w while the backup was being restored: the outcome is unknown", ctx.Err())
	}
	return withoutEffect(fmt.Errorf("restoring a backup: %w", ctx.Err()))
}

// restoreGrace is how long RestoreBackup outlasts its context. Unless something hangs, that is
// enough to stop reading the archive, which the caller may close or reuse next.
const restoreGrace = 500 * time.Millisecond

// restoreBackup blocks until the archive is restored or refused. At the end of the archive, before
// anything has changed, it calls isStillWanted, and gives up if the result is false.
func (r *Raft) restoreBackup(ctx context.Context, backup io.Reader, isStillWanted func() bool) error {
	state, err := archive.NewReaderContext(ctx, backup)
	if err != nil {
		return withoutEffect(fmt.Errorf("restoring a backup: %w", err))
	}
	defer state.Close()
	meta, origin := new(SnapshotMeta), new(archive.Origin)
	if err := cmp.Or(json.Unmarshal(state.Meta, meta), json.Unmarshal(state.Meta, origin)); err != nil {
		return withoutEffect(fmt.Errorf("restoring a backup: the archive's metadata is invalid: %w", err))
	}
	var timeout time.Duration
	if deadline, ok := ctx.Deadline(); ok {
		timeout = max(time.Until(deadline), 1)
	}
	// The cluster must require the archive's FSM version before it gets the state. If that raises
	// the required version, even a failed restore has had an effect.
	requiredBefore := r.Status().RequiredVersion
	source := snapio.NewCounter(snapio.CheckAtEnd(state, func() error {
		if !isStillWanted() {
			return ctx.Err()
		}
		return r.RequireVersion(ctx, origin.RequiredVersion)
	}))
	defer snapio.LogProgress(r.logger, "backup restore progress", source, meta.Size)()
	err = r.restore(meta, source, timeout, true)
	if err != nil && r.Status().RequiredVersion > requiredBefore {
		return withEffect(err)
	}
	return err
}

var errUnverified = errors.New("the Raft port carries backups only with TLS, from a secret or certificates, and without Insecure or AllowPlain " +
	"(over gRPC, with raftgrpc.WithTLSServerIDs): use -tls, or the URL of the service's raftadmin.Handler")

// pulledNode is a node whose backups a client pulls in pieces. Such a backup is delivered only when
// the client asks for more after the last piece.
type pulledNode struct{ *Raft }

func (n pulledNode) Backup(ctx context.Context, w io.Writer) error { return n.writeBackup(ctx, w) }

// serveBackup answers a ForwardBackup request. An error that matches ErrNoEffect is sent as the
// response's Reason.
func (r *Raft) serveBackup(rpc RPC, req *ForwardRequest) (resp *ForwardResponse, err error) {
	// A transport of this library sets Reader to attest.Verified once it has verified the sender's
	// certificate.
	if rpc.Reader != attest.Verified {
		return r.refusalResponse(errUnverified), nil
	}
	resp = r.forwardResponse()
	step := req.backupStep()
	result, err := r.backups.Serve(pulledNode{r}, r.stopping, step)
	err = redact.Reveal(err) // whoever may take a backup may learn why the FSM refuses one
	if step.Step == backupcall.Pull && len(result) == 0 && err == nil {
		r.noteBackupDelivered()
	}
	resp.setResult(result)
	if errors.Is(err, ErrNoEffect) {
		return r.refusalResponse(err), nil
	}
	return resp, err
}
