package rafttest

import (
	"bytes"
	"io"
	"slices"
	"sync"

	"github.com/hashicorp/raft"
)

// This file delivers a leader's snapshot a second time, at a point when the follower may already
// have newer entries. Duplicates of other kinds of requests are made by the Network.

// ghost is a made-up address. A simulation uses it as the sender when it delivers a snapshot a
// second time.
const ghost raft.ServerAddress = "ghost"

// maxSent is how many sent snapshots are kept for a second delivery.
const maxSent = 4

// sentSnapshots keeps copies of the latest snapshots that leaders sent, so that a simulation can
// deliver them again. It is safe for any goroutine.
type sentSnapshots struct {
	mu  sync.Mutex
	all []sentSnapshot
}

type sentSnapshot struct {
	to      raft.ServerAddress
	request raft.InstallSnapshotRequest
	state   []byte
}

// keep saves a copy of an outgoing snapshot for a later duplicate delivery, if the sender's disk
// still has it.
func (k *sentSnapshots) keep(from *Disk, to raft.ServerAddress, request *raft.InstallSnapshotRequest) {
	state, err := readSnapshot(from.SnapshotStore(), request)
	if err != nil {
		return
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if len(k.all) == maxSent {
		k.all = slices.Delete(k.all, 0, 1)
	}
	k.all = append(k.all, sentSnapshot{to, *request, state})
}

// list returns the kept snapshots, oldest first.
func (k *sentSnapshots) list() []sentSnapshot {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.Clone(k.all)
}

func readSnapshot(store raft.SnapshotStore, request *raft.InstallSnapshotRequest) ([]byte, error) {
	all, err := store.List()
	if err != nil {
		return nil, err
	}
	for _, meta := range all {
		if meta.Index != request.LastLogIndex || meta.Term != request.LastLogTerm {
			continue
		}
		_, source, err := store.Open(meta.ID)
		if err != nil {
			return nil, err
		}
		defer source.Close()
		return io.ReadAll(source)
	}
	return nil, raft.ErrLogNotFound
}

// repeatSnapshot injects a late duplicate: it sends a random earlier InstallSnapshot request to its
// receiver again.
func repeatSnapshot(s *simulation, _ *simServer) (func(), bool) {
	all := s.sent.list()
	if len(all) == 0 {
		return nil, false
	}
	again := all[s.rng.IntN(len(all))]
	if again.request.Size != int64(len(again.state)) {
		return nil, false // the saved data belongs to a different snapshot with the same index
	}
	s.await(func() error {
		var resp raft.InstallSnapshotResponse
		return s.net.Join(ghost).InstallSnapshot("", again.to, &again.request, &resp, bytes.NewReader(again.state))
	}, func(err error) {
		s.tracef("snapshot at %d sent to %s again: %v", again.request.LastLogIndex, again.to, err)
		if err == nil {
			s.counts.fault(FaultLateSnapshot)
		}
	})
	return nil, true
}
