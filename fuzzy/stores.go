package fuzzy

import (
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file has the stores of the simulated clusters. They are in memory. A rafttest.Disk wraps
// each store and passes a write on only when it becomes durable, so the stores see exactly the
// durable writes.

// makeStores returns empty stores for a server. If batches is set, the stable store writes
// several values atomically. Otherwise a crash may come between two values.
func (w *watch) makeStores(server raft.ServerID, batches bool) rafttest.Stores {
	logs := &logStore{InmemCommitTrackingStore: raft.NewInmemCommitTrackingStore(), watch: w, disk: w.open(server)}
	s := rafttest.Stores{
		// The wrapper hides the StableStore methods.
		Logs:      struct{ raft.CommitTrackingLogStore }{logs},
		Stable:    &stableStore{StableStore: raft.NewInmemStore(), watch: w, disk: logs.disk},
		Snapshots: &snapshotStore{SnapshotStore: raft.NewInmemSnapshotStore(), watch: w, disk: logs.disk},
	}
	if batches {
		s.Stable = batchStore{s.Stable.(*stableStore)}
	}
	return s
}

type logStore struct {
	*raft.InmemCommitTrackingStore
	*watch
	disk *disk
}

func (s *logStore) StoreLog(e *raft.Log) error { return s.StoreLogs([]*raft.Log{e}) }

func (s *logStore) StoreLogs(entries []*raft.Log) error {
	err := s.InmemCommitTrackingStore.StoreLogs(entries)
	s.mu.Lock()
	defer s.mu.Unlock()
	first, last := entries[0], entries[len(entries)-1]
	s.happened(s.disk, "store", id{first.Index, first.Term}, id{last.Index, last.Term})
	for _, e := range entries {
		s.stored(s.disk, e)
	}
	return err
}

// stored checks and records an entry that has reached a disk.
func (w *watch) stored(d *disk, e *raft.Log) {
	if e.Term > d.term {
		w.fail(entryBeforeTerm, "%s stores %d@%d in term %d", d.server, e.Index, e.Term, d.term)
	}
	// e may follow any stored snapshot, not only the one with the highest index.
	base, isBased := d.bases[e.Index-1]
	if d.last != 0 && e.Index > d.last+1 && !isBased {
		w.fail(gap, "%s stores %d@%d, its log ends at %d and its snapshot is %v", d.server, e.Index, e.Term, d.last, d.snapshot)
	}
	if old := d.log[e.Index]; old != nil && old.term != e.Term {
		w.dropped(d, old)
	}
	prev := d.log[e.Index-1]
	if prev == nil && isBased {
		prev = w.facts[base]
	}
	f := w.note(e, prev)
	f.held |= w.bit(d.server)
	d.log[e.Index], d.last = f, e.Index
}

// dropped records that an entry was deleted from a server's disk. If the entry is committed,
// dropped checks that a majority still has it. Deleting a committed entry is not an error in
// itself: the server may never have acknowledged the entry, in which case its copy did not count
// towards the commit.
func (w *watch) dropped(d *disk, f *fact) {
	if f.index <= d.snapshot.index {
		return
	}
	f.held &^= w.bit(d.server)
	if w.isCommitted(f.id) {
		w.isKept(f)
	}
}

func (s *logStore) DeleteRange(lo, hi uint64) error {
	err := s.InmemCommitTrackingStore.DeleteRange(lo, hi)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.happened(s.disk, "delete", id{index: lo}, id{index: hi})
	for i := lo; i <= min(hi, s.disk.last); i++ {
		if f := s.disk.log[i]; f != nil {
			s.dropped(s.disk, f)
			delete(s.disk.log, i)
		}
	}
	if hi >= s.disk.last && lo <= s.disk.last {
		s.disk.last = lo - 1
	}
	return err
}

type stableStore struct {
	raft.StableStore
	*watch
	disk *disk
}

func (s *stableStore) Set(key, value []byte) error {
	err := s.StableStore.Set(key, value)
	s.mu.Lock()
	defer s.mu.Unlock()
	if string(key) == "LastVoteCand" {
		s.disk.candidate = string(value)
	}
	return err
}

func (s *stableStore) SetUint64(key []byte, value uint64) error {
	err := s.StableStore.SetUint64(key, value)
	s.mu.Lock()
	defer s.mu.Unlock()
	switch string(key) {
	case "CurrentTerm":
		if value < s.disk.term {
			s.fail(termFell, "on the disk of %s from %d to %d", s.disk.server, s.disk.term, value)
		}
		s.disk.term = value
	case "LastVoteTerm":
		s.voted(s.disk, value)
	}
	return err
}

// voted records a vote that has reached a disk, and checks that it is the only one in its
// term.
func (w *watch) voted(d *disk, term uint64) {
	if before, ok := d.votes[term]; ok && before != d.candidate {
		w.fail(secondVote, "%s votes for %s and then for %s in term %d", d.server, before, d.candidate, term)
	}
	d.votes[term] = d.candidate
	w.votes[ballot{d.server, term}] = raft.ServerAddress(d.candidate)
}

// batchStore is a stableStore that writes several values atomically.
type batchStore struct{ *stableStore }

func (s batchStore) SetAll(values []raft.StableValue) error {
	for _, v := range values {
		var err error
		if v.Bytes != nil {
			err = s.Set(v.Key, v.Bytes)
		} else {
			err = s.SetUint64(v.Key, v.Number)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (s batchStore) SetsAllOf() raft.StableStore { return s }

type snapshotStore struct {
	raft.SnapshotStore
	*watch
	disk *disk
}

func (s *snapshotStore) Create(version raft.SnapshotVersion, index, term uint64, configuration raft.Configuration,
	configurationIndex uint64, trans raft.Transport) (raft.SnapshotSink, error) {
	sink, err := s.SnapshotStore.Create(version, index, term, configuration, configurationIndex, trans)
	return &snapshotSink{sink, s, id{index, term}, configuration.Servers}, err
}

type snapshotSink struct {
	raft.SnapshotSink
	store   *snapshotStore
	at      id
	members []raft.Server
}

func (s *snapshotSink) Close() error {
	err := s.SnapshotSink.Close()
	w, d := s.store.watch, s.store.disk
	w.mu.Lock()
	defer w.mu.Unlock()
	if err == nil {
		// Record the snapshot even if a newer one exists, because the node may have discarded the
		// newer one.
		d.bases[s.at.index] = s.at
	}
	if err == nil && s.at.index >= d.snapshot.index {
		w.happened(d, "snapshot", s.at, s.at)
		w.isTrue(d.server, s.at)
		d.snapshot, d.members = s.at, s.members
	}
	return err
}
