package raft

import (
	"time"

	"github.com/hashicorp/raft/internal/vfs"
)

// sharedLog is one Raft group's part of the log that all groups of a host share; see internal/sharedlog.
type sharedLog interface {
	BeginStoreLogs(logs []*Log, commit uint64, then func(error)) (isBegun bool)
}

// batchBeginner starts asynchronous writes to a host's shared log, for batches that contain only entries. The log's flusher
// goroutine reports each result by a callback, so a busy group needs no goroutine of its own to wait for the disk.
type batchBeginner struct {
	node *shared
	log  sharedLog
	then func(error) // the callback batchBeginner.end, kept here to avoid an allocation per write

	// The write in progress, and when it began.
	batch *batch
	since time.Time
}

// newBatchBeginner returns a batchBeginner if the node's LogStore is a shared log. It returns nil for any other store,
// including a wrapper around a shared log.
func newBatchBeginner(node *shared) *batchBeginner {
	b := &batchBeginner{node: node}
	b.then = b.end
	ranges, _ := rangesOf(node.logs)
	if b.log, _ = ranges.(sharedLog); b.log == nil {
		return nil
	}
	return b
}

// begin tries to start an asynchronous write of w.inFlightBatch, and reports whether the write has started.
func (bb *batchBeginner) begin(w *writer) bool {
	b := w.inFlightBatch
	if bb == nil || b.urgent() || b.reset != nil || b.truncate > 0 || b.probe != nil {
		return false
	}
	bb.batch, bb.since = b, w.since
	bb.node.workers.Add(1) // Shutdown waits for the write
	isBegun := bb.log.BeginStoreLogs(b.entries, b.commit, bb.then)
	if !isBegun {
		bb.batch = nil
		bb.node.workers.Done()
	}
	return isBegun
}

// end passes the result of the write to the main loop. It runs on the shared log's flusher goroutine, which serves all groups.
func (bb *batchBeginner) end(err error) {
	defer bb.node.workers.Done()
	b := bb.batch
	bb.batch, b.took = nil, time.Since(bb.since)
	if err != nil {
		b.err = &StoreError{"store", b.entries[0].Index, err}
		b.fatal = vfs.IsBroken(b.err)
	}
	bb.node.post(b)
}
