package raft

import (
	"bytes"
	"errors"
	"reflect"
	"runtime"
	"slices"

	"github.com/hashicorp/raft/internal/given"
	"github.com/hashicorp/raft/internal/vfs"
)

// This file passes batches of entries between the node and user code: it reads, stores and copies them. Reads use ReadLogs
// if the store is a RangeLogStore, and otherwise get one entry at a time.
//
// User code may modify the memory that it is given, so it never shares entries with the node:
//   - A command is copied when Apply is called, and again for the FSM, which may modify and keep its copy.
//   - The entries of a request are copied if the transport may reuse their memory (sharesEntries).
//     No step does that, because heartbeats would wait for a large entry.
//   - A LogStore that may modify entries gets copies, because the originals are being replicated concurrently.
//     Its modifications then go into the in-memory log (takeEdited), and from then on the leader replicates
//     only entries that it has stored.
//
// Methods of user code that look like getters, such as Transport.Consumer, are called only once.

// rangesOf returns logs as a RangeLogStore if it implements that interface itself, not merely by embedding.
// Otherwise ok is false.
func rangesOf(logs LogStore) (ranges RangeLogStore, ok bool) {
	ranges, ok = logs.(RangeLogStore)
	if !ok || !reflect.ValueOf(logs).Comparable() || ranges.ReadsLogsOf() != logs {
		return nil, false
	}
	return ranges, true
}

// ReadLogs calls visit with the entries first to last of any log store, as described for [RangeLogStore]. It
// uses the store's ReadLogs if available, and GetLog otherwise. A store that wraps another can use it to
// implement its own ReadLogs.
func ReadLogs(logs LogStore, first, last uint64, visit func(*Log) bool) error {
	if ranges, ok := rangesOf(logs); ok {
		return ranges.ReadLogs(first, last, visit)
	}
	return getLogs(logs, first, last, visit)
}

// getLogs calls visit with a range of entries, reading them from the store one at a time. Each entry is newly
// allocated, so visit may keep it.
func getLogs(logs LogStore, first, last uint64, visit func(*Log) bool) error {
	for index := first; index <= last; index++ {
		e := new(Log)
		if err := logs.GetLog(index, e); err != nil {
			return err
		}
		if !visit(e) {
			break
		}
	}
	return nil
}

// errOutOfOrder means that a store reported success without returning the requested entry.
var errOutOfOrder = errors.New("the store returned another entry or none")

// readEntries reads between 1 and n entries, starting at index lo. It stops early once their total size reaches maxBytes,
// or if an entry other than the first is missing.
func readEntries(logs LogStore, lo uint64, n, maxBytes int) ([]*Log, error) {
	b := entryBatch{next: lo, left: n, room: maxBytes}
	var err error
	if ranges, ok := rangesOf(logs); ok {
		err = ranges.ReadLogs(lo, lo+uint64(n)-1, b.addCopy)
	} else {
		err = getLogs(logs, lo, lo+uint64(n)-1, b.add)
	}
	switch {
	case isNotFound(err) && len(b.entries) > 0:
		err = nil
	case err == nil && (b.wrong || len(b.entries) == 0):
		err = errOutOfOrder
	}
	if err != nil {
		return nil, &StoreError{"get", b.next, err}
	}
	return b.entries, nil
}

// entryBatch collects consecutive entries from a store, up to a count and a size.
type entryBatch struct {
	entries []*Log
	next    uint64 // the index expected next
	left    int    // how many more entries may be added
	room    int    // how many more bytes may be added
	wrong   bool   // the store returned an unexpected index
	copier  entryCopier
}

// add appends a log entry to the batch, and reports whether reading should continue: the entry was the expected
// one, and no limit is reached.
func (b *entryBatch) add(e *Log) bool {
	if e.Index != b.next {
		b.wrong = true
		return false
	}
	b.entries = append(b.entries, e)
	b.next++
	b.left--
	b.room -= logSize(e)
	return b.left > 0 && b.room > 0
}

// addCopy appends a deep copy of a store's log entry to the batch, and reports whether reading should continue.
func (b *entryBatch) addCopy(e *Log) bool { return b.add(b.copier.copy(e, b.left)) }

// fewEntries is a batch size that every store accepts in one write. Stores are written for hashicorp/raft, whose batches
// have up to this many entries by default.
const fewEntries = 64

// storeLogs stores entries in one call and, if that fails, retries in small batches. Some databases limit the
// size of a transaction, and would never accept a batch that has grown under load. restore is called before the
// retry, to undo the store's modifications of the entries.
func storeLogs(logs LogStore, entries []*Log, restore func()) error {
	err := logs.StoreLogs(entries)
	_, tracks := logs.(CommitTrackingLogStore) // such a store gets no retry: its staged commit index is valid only for the whole batch
	if err == nil || len(entries) <= fewEntries || vfs.IsBroken(err) || tracks {
		return err
	}
	// Delete any entries that the failed call did store.
	last, e := logs.LastIndex()
	if e == nil && last >= entries[0].Index {
		e = logs.DeleteRange(entries[0].Index, last)
	}
	if e != nil {
		return err
	}
	restore()
	for few := range slices.Chunk(entries, fewEntries) {
		if err := logs.StoreLogs(few); err != nil {
			return err
		}
	}
	return nil
}

// entryCopier makes deep copies of a run of entries. It allocates in chunks, so that many copies need few
// allocations, while a retained entry keeps only its own chunk alive.
type entryCopier struct {
	logs []Log
	data []byte
}

const (
	logsPiece = 64
	dataPiece = 16 << 10
)

// copy returns a deep copy of e. left is the number of entries still to copy, including e. It determines the size of the
// next chunk that is allocated.
func (c *entryCopier) copy(e *Log, left int) *Log {
	if len(c.logs) == cap(c.logs) {
		c.logs = make([]Log, 0, min(left, logsPiece))
	}
	c.logs = append(c.logs, *e)
	own := &c.logs[len(c.logs)-1]
	own.Data, own.Extensions = c.bytes(e.Data, left), c.bytes(e.Extensions, left)
	return own
}

// bytes copies p into the current chunk, or into an allocation of its own if p is large.
func (c *entryCopier) bytes(p []byte, left int) []byte {
	if len(p) == 0 || len(p) > dataPiece/4 {
		return cloneBytes(p)
	}
	if len(p) > cap(c.data)-len(c.data) {
		c.data = make([]byte, 0, min(dataPiece, left*len(p))) // assume that the remaining entries have a similar size
	}
	at := len(c.data)
	c.data = append(c.data, p...)
	return c.data[at:len(c.data):len(c.data)]
}

// cloneBytes is like bytes.Clone, but copies large data in pieces. The runtime can't interrupt a
// copy, so a garbage collection would otherwise stop the whole process until the copy has ended.
func cloneBytes(p []byte) []byte {
	const piece = 1 << 20
	if len(p) <= piece {
		return bytes.Clone(p)
	}
	own := make([]byte, len(p))
	for at := 0; at < len(p); at += piece {
		copy(own[at:], p[at:min(at+piece, len(p))])
		runtime.Gosched()
	}
	return own
}

// copyEntries returns deep copies of entries, which the receiver may modify.
func copyEntries(entries []*Log) []*Log {
	var c entryCopier
	own := make([]*Log, len(entries))
	for i, e := range entries {
		own[i] = c.copy(e, len(entries)-i)
	}
	return own
}

// withOwnEntries returns an incoming request in a form whose entries the node may keep. It leaves a
// malformed request as it is, for the main loop to refuse.
func (n *node) withOwnEntries(rpc RPC) RPC {
	req, _ := rpc.Command.(*AppendEntriesRequest)
	if n.sharesEntries && req != nil && len(req.Entries) > 0 && !slices.Contains(req.Entries, nil) {
		own := *req
		own.Entries = copyEntries(req.Entries)
		rpc.Command = &own
	}
	return rpc
}

// sharesEntries reports whether other code may still use the entries of a request that trans delivers. An InmemTransport
// delivers the leader's own entries. A third-party transport may reuse a request's memory after the response, even if it
// wraps one of this library's transports.
func sharesEntries(trans Transport) bool {
	switch trans.(type) {
	case *NetworkTransport, *GroupTransport:
		return false
	}
	return !given.PassesOwnership(trans)
}
