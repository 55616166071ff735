package raftgroups

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"github.com/hashicorp/raft/internal/layout"
	"github.com/hashicorp/raft/internal/sharedlog"
	"github.com/hashicorp/raft/internal/vfs"
)

// This file removes a replica atomically. The snapshots can't be deleted in one step, so Remove
// first writes a tombstone to the shared log. A replica without a tombstone is complete, and a
// replica with one is never started again.

// keyRemoved is the StableStore key of the tombstone, which says that a replica is being removed.
// Its value is the log's last index plus 1. After a downgrade, an earlier release ignores the key,
// and may run the replica and append entries. The value then no longer matches the last index, so
// the replica no longer counts as being removed.
var keyRemoved = []byte("Removed")

// Remove deletes the log, the vote and the snapshots that this host stores for a group. The group's
// node must be shut down first. Unless the whole group is to be deleted, first remove this host
// from the group's members. Otherwise the group still counts on the deleted data, as if this host
// had lost its disk.
//
// If the process crashes during Remove, the replica is either deleted completely, or is intact and
// still listed by [Host.Groups]. If Remove returns an error, call it again.
func (h *Host) Remove(group string) error {
	err := h.reserve(group, func() error {
		// On a full disk the tombstone can't be written, so the deletion goes ahead without one. If
		// that deletion is interrupted, checkComplete prevents the partly deleted replica from
		// starting. A damaged replica needs no tombstone, because it is never started.
		if err := h.withReplica(group, replica.writeTombstone); err != nil && !vfs.IsFull(err) && !errors.Is(err, sharedlog.ErrDamaged) {
			return err
		}
		return h.erase(group)
	})
	if err != nil {
		return fmt.Errorf("raftgroups: remove %q: %w", group, err)
	}
	return nil
}

// erase deletes a group's snapshots, and then its log and stable values, which include the
// tombstone.
func (h *Host) erase(group string) error {
	h.forgetFaults(group)
	dir := layout.GroupDir(h.snapshotBase, group)
	if err := h.files.RemoveAll(dir); err != nil {
		return err
	}
	if err := h.files.SyncDir(filepath.Dir(dir)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return h.log.Remove(group)
}

// finishRemovals erases the replicas whose removal a crash has interrupted. A failure is only
// logged, so that the other groups can still start.
func (h *Host) finishRemovals() {
	for _, group := range h.Groups() {
		if err := h.finishRemoval(group); errors.Is(err, sharedlog.ErrDamaged) {
			h.groupLogger(group).Error("the group's data on this host is damaged", "error", &DamagedReplicaError{err})
		} else if err != nil {
			h.groupLogger(group).Error("a removed group is still stored: call Remove again", "error", err)
		}
	}
}

// finishRemoval erases a replica if an interrupted Remove has left a valid tombstone in it.
func (h *Host) finishRemoval(group string) error {
	isRemoved := false
	err := h.withReplica(group, func(r replica) error {
		tombstone, tombstoneErr := r.number(keyRemoved)
		last, lastErr := r.store.LastIndex()
		if err := errors.Join(tombstoneErr, lastErr); err != nil {
			return err
		}
		isRemoved = tombstone == last+1
		if isRemoved || tombstone == 0 {
			return nil
		}
		// Clear the outdated tombstone, which could otherwise match the log again later.
		return r.store.SetUint64(keyRemoved, 0)
	})
	if err != nil || !isRemoved {
		return err
	}
	if err := h.erase(group); err != nil {
		return fmt.Errorf("finishing an earlier Remove: %w", err)
	}
	return nil
}

// writeTombstone records durably that the replica is being removed, unless it stores nothing.
func (r replica) writeTombstone() error {
	last, err := r.store.LastIndex()
	if err != nil || r.store.IsEmpty() {
		return err
	}
	return r.store.SetUint64(keyRemoved, last+1)
}

// withReplica calls use with the stored state of a group that does not run.
func (h *Host) withReplica(group string, use func(replica) error) error {
	store, err := h.log.Store(group)
	if err != nil {
		return err
	}
	return errors.Join(use(replica{store, h.files, layout.GroupDir(h.snapshotBase, group)}), store.Close())
}
