package main

import (
	"slices"
	"sync"

	"github.com/hashicorp/raft"
)

// record is the list of requests that a peer has received, in order.
type record struct {
	mu   sync.Mutex
	list []any
}

func (r *record) add(req any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.list = append(r.list, req)
}

// count returns how many of the requests match a predicate.
func (r *record) count(of func(any) bool) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	n := 0
	for _, req := range r.list {
		if of(req) {
			n++
		}
	}
	return n
}

// forget empties the record.
func (r *record) forget() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.list = nil
}

// isAppend reports whether a request is an AppendEntries request other than a heartbeat.
func isAppend(req any) bool {
	_, ok := req.(*raft.AppendEntriesRequest)
	return ok && !isHeartbeat(req)
}

// carries returns a predicate for AppendEntries requests that contain an entry accepted by
// match.
func carries(match func(*raft.Log) bool) func(any) bool {
	return func(req any) bool {
		a, ok := req.(*raft.AppendEntriesRequest)
		if !ok {
			return false
		}
		return slices.ContainsFunc(a.Entries, match)
	}
}

// carriesData returns a predicate for AppendEntries requests that contain the given command.
func carriesData(data string) func(any) bool {
	return carries(func(entry *raft.Log) bool { return string(entry.Data) == data })
}

func isSnapshot(req any) bool { _, ok := req.(*raft.InstallSnapshotRequest); return ok }
func isHandover(req any) bool { _, ok := req.(*raft.TimeoutNowRequest); return ok }
