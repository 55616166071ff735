package raftgroups

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"path/filepath"
	"strings"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/layout"
	"github.com/hashicorp/raft/internal/sharedlog"
	"github.com/hashicorp/raft/internal/snapdir"
	"github.com/hashicorp/raft/internal/vfs"
)

// This file checks that a replica's log and snapshots belong together. They are stored separately,
// and in earlier releases an interrupted Remove could delete the snapshots but leave the log. A
// replica that has lost a snapshot must not vote, because it has forgotten entries that it
// acknowledged.

// replica is the stored state of one group on a host.
type replica struct {
	store *sharedlog.Store
	files vfs.FS
	dir   string
}

// HalfRemovedError says that a replica can't be started, because a snapshot is missing and the log
// no longer has the entries that the snapshot covered. [Host.Remove] deletes the rest of the
// replica.
type HalfRemovedError struct {
	Dir string // the directory in which the snapshot is missing
}

func (e *HalfRemovedError) Error() string {
	return fmt.Sprintf("a snapshot is missing in %s, and the log does not have its entries, as after a crash during Remove: "+
		"call Remove, and then Join if this host is to have the group; restore its files from a copy only if no other host has the data", e.Dir)
}

// DamagedReplicaError says that a replica can't be started, because its entries, its term or its
// vote are damaged in the shared log, or a snapshot that it needs is damaged. If the replica ran,
// it could contradict votes and acknowledgements that it has forgotten. The host refuses to start
// the replica until [Host.Remove] deletes it.
type DamagedReplicaError struct {
	Err error // the damage that was found
}

func (e *DamagedReplicaError) Error() string {
	return fmt.Sprintf("%v: call Remove, and then Join; restore the group from a backup only if no other host has the data", e.Err)
}

// Unwrap returns the error that describes the damage.
func (e *DamagedReplicaError) Unwrap() error { return e.Err }

var (
	// keyBase is a StableStore key. Its value is the ID of the snapshot that replaced the log when
	// the log was last emptied, or noBase if the log was never emptied. Earlier releases do not
	// write this key. keyReceived can't serve the same purpose, because a crash may come after the
	// log is emptied and before package raft updates keyReceived.
	keyBase = []byte("EmptiedFor")

	// Package raft writes these StableStore keys. The first line of keyReceived's value is a
	// snapshot ID. That ID identifies the most recent snapshot that either came from a leader or
	// caused the log to be emptied as soon as the snapshot was stored.
	keyTerm     = []byte("CurrentTerm")
	keyReceived = []byte("UnrestoredSnapshot")
)

const noBase = "none"

// text returns the StableStore's value for key as a string, or "" if the key is missing.
func (r replica) text(key []byte) (string, error) {
	value, err := r.store.Get(key)
	if errors.Is(err, sharedlog.ErrKeyNotFound) {
		return "", nil
	}
	return string(value), err
}

// number returns the StableStore's value for key as an integer, or 0 if the key is missing.
func (r replica) number(key []byte) (uint64, error) {
	value, err := r.store.GetUint64(key)
	if errors.Is(err, sharedlog.ErrKeyNotFound) {
		return 0, nil
	}
	return value, err
}

// position is the term and index of a snapshot's last entry.
type position struct{ term, index uint64 }

// positionOf parses the term and index out of a snapshot's ID. It returns zero if id is not a
// snapshot ID.
func positionOf(id string) (p position) {
	var msec int64
	if _, err := fmt.Sscanf(id, "%d-%d-%d", &p.term, &p.index, &msec); err != nil || id != snapdir.NewID(p.term, p.index, msec) {
		return position{}
	}
	return p
}

func (p position) isBefore(q position) bool {
	return cmp.Or(cmp.Compare(p.term, q.term), cmp.Compare(p.index, q.index)) < 0
}

// newestSnapshot returns the ID of the newest snapshot that ends at or before the index upTo, or
// noBase if there is none. It looks only at the snapshots' names, because the node itself reports
// damaged snapshots.
func (r replica) newestSnapshot(upTo uint64) (string, error) {
	entries, err := r.files.ReadDir(layout.GroupSnapshots(r.dir))
	id := noBase
	for _, e := range entries {
		if p := positionOf(e.Name()); p.index <= upTo && positionOf(id).isBefore(p) {
			id = e.Name()
		}
	}
	return id, err
}

// noteBase is called just before the log is emptied. It stores the ID of the snapshot that replaces
// the log's entries.
func (r replica) noteBase(last uint64) error {
	id, err := r.newestSnapshot(last)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return r.store.Set(keyBase, []byte(id))
}

// checkComplete returns a HalfRemovedError if the replica has lost a snapshot that it needs. A log
// that begins at index 1 needs no snapshot.
func (r replica) checkComplete(conf *raft.Config) error {
	first, err := r.store.FirstIndex()
	if err != nil || first == 1 {
		return err
	}
	id, err := r.newestSnapshot(math.MaxUint64)
	hasDir := !errors.Is(err, fs.ErrNotExist)
	if err != nil && hasDir {
		return err
	}
	newest := positionOf(id)
	isLost := newest.index+1 < first
	if first == 0 {
		if isLost, err = r.hasLostBase(newest, hasDir, conf); err != nil {
			return err
		}
	}
	if isLost {
		return &HalfRemovedError{r.dir}
	}
	return nil
}

// hasLostBase reports whether a replica with an empty log has lost the snapshot that replaced its
// entries.
func (r replica) hasLostBase(newest position, hasDir bool, conf *raft.Config) (bool, error) {
	base, baseErr := r.text(keyBase)
	received, receivedErr := r.text(keyReceived)
	term, termErr := r.number(keyTerm)
	received, _, _ = strings.Cut(received, "\n")
	// An empty log with a term but no snapshot is ambiguous. The replica may have lost its
	// snapshot. Or it may have bootstrapped its group and voted before storing its first entry. In
	// that case it must start, because the group may need its vote. keyBase tells the two cases
	// apart, but earlier releases did not write it. Without keyBase, the replica is accepted only
	// if its snapshot directory exists and TrailingLogs is above 0. With that setting, the
	// replica's own snapshots can't have emptied the log.
	isAmbiguous := term > 1 && newest == position{}
	mayHaveHadSnapshot := !hasDir || base == "" && conf.TrailingLogs == 0
	isSuspect := isAmbiguous && mayHaveHadSnapshot
	return isSuspect || newest.isBefore(positionOf(base)) || newest.isBefore(positionOf(received)), errors.Join(baseErr, receivedErr, termErr)
}

var errDamagedSnapshot = errors.New("a snapshot is damaged")

// blameSnapshot adds errDamagedSnapshot to the error of a failed start if the newest snapshot is
// damaged. An error of the system, such as a lack of descriptors, is no damage.
func (r replica) blameSnapshot(snapshots raft.SnapshotStore, failure error) error {
	id, err := r.newestSnapshot(math.MaxUint64)
	if err != nil || id == noBase {
		return failure
	}
	_, state, err := snapshots.Open(id)
	if err == nil {
		_ = state.Close() // nothing was written
		return failure
	}
	if errors.As(err, new(*fs.PathError)) && !errors.Is(err, fs.ErrNotExist) {
		return failure
	}
	return fmt.Errorf("%w in %s: %w", errDamagedSnapshot, filepath.Join(layout.GroupSnapshots(r.dir), id), failure)
}
