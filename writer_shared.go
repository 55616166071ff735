package raft

import (
	"time"

	"github.com/hashicorp/raft/internal/vfs"
)

// sharedLog is a group's part of a host's shared log; see internal/sharedlog.
type sharedLog interface {
	BeginStoreLogs(logs []*Log, commit uint64, then func(error)) (isBegun bool)
}

// batchBeginner writes batches that have only entries to a host's shared log. Its flusher reports the result, so a thousand
// busy groups need no thousand goroutines that wait for it.
type batchBeginner struct {
	node *shared
	log  sharedLog
	then func(error) // the method end, which is stored because each method value is allocated

	// The write that has been begun.
	batch *batch
	since time.Time
}

// newBatchBeginner returns nil unless the node's LogStore is a shared log, and no wrapper of one.
func newBatchBeginner(node *shared) *batchBeginner {
	b := &batchBeginner{node: node}
	b.then = b.end
	ranges, _ := rangesOf(node.logs)
	if b.log, _ = ranges.(sharedLog); b.log == nil {
		return nil
	}
	return b
}

// begin reports whether it has begun to write the writer's batch in flight.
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

// end reports the result of the write. The flusher of all groups calls it.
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
