package raft

import (
	"io"
	"sync/atomic"

	"github.com/hashicorp/raft/internal/node/calls"
)

// A store may delete a received snapshot when its reader is closed, so the FSM must get the first
// reader that the node opens. Ordinarily the restore opens that reader itself. But if a custom store
// does not list a snapshot that it has just stored, closeSink must find out whether it opens. This
// file takes that reader to the restore.

// firstReader is a snapshot that was opened ahead of its restore. Its methods are safe for concurrent
// use, and a nil firstReader is one that was taken already.
type firstReader struct {
	meta    *SnapshotMeta
	state   io.ReadCloser
	isTaken atomic.Bool
}

// openFirstReader returns nil if the snapshot does not open.
func openFirstReader(snaps SnapshotStore, snapshot string) *firstReader {
	meta, state, err := openSnapshot(snaps, snapshot)
	if err != nil {
		return nil
	}
	return &firstReader{meta: meta, state: state}
}

// take reports whether the caller is the first to ask for the reader, and so must close it.
func (r *firstReader) take() bool { return r != nil && !r.isTaken.Swap(true) }

// before returns a function that returns this reader at its first call, and then calls open.
func (r *firstReader) before(open openFunc) openFunc {
	return func(snaps SnapshotStore, snapshot string) (*SnapshotMeta, io.ReadCloser, error) {
		if r.take() {
			return r.meta, r.state, nil
		}
		return open(snaps, snapshot)
	}
}

// discard closes the reader, unless a restore has taken it.
func (r *firstReader) discard() {
	if r.take() {
		_ = r.state.Close() // nothing was read
	}
}

// passToRestore leaves a reader, if there is one, to the pending restore of its snapshot. A worker
// closes it if there is no such restore, or if that ends without it.
func (n *node) passToRestore(snapshot string, first *firstReader) {
	release := func() { n.spawnCall(calls.Read, first.discard) }
	if first != nil && !n.fsmWork.adoptReader(snapshot, first, release) {
		release()
	}
}
