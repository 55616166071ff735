package main

import (
	"bytes"
	"cmp"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// This file has snapshot stores that behave like those of real services.

// shelf keeps snapshots in memory, oldest first.
type shelf struct {
	mu        sync.Mutex
	names     int
	snapshots []*shelved
}

// shelved is a snapshot, and its own sink.
type shelved struct {
	bytes.Buffer
	meta    raft.SnapshotMeta
	end     sync.Once
	onClose func(*shelved)
}

func (s *shelved) ID() string    { return s.meta.ID }
func (s *shelved) Cancel() error { s.end.Do(func() {}); return nil }
func (s *shelved) Close() error  { s.end.Do(func() { s.onClose(s) }); return nil }

// create returns a sink. Its Close calls keep under the lock.
func (s *shelf) create(meta raft.SnapshotMeta, keep func(*shelved)) *shelved {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.names++
	meta.ID = fmt.Sprint("snapshot-", s.names)
	return &shelved{meta: meta, onClose: func(closed *shelved) {
		s.mu.Lock()
		defer s.mu.Unlock()
		keep(closed)
	}}
}

func (s *shelf) open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	for _, snapshot := range s.snapshots {
		if snapshot.meta.ID == id {
			return openData(snapshot.meta, snapshot.Bytes())
		}
	}
	return nil, nil, fmt.Errorf("%s: %w", id, fs.ErrNotExist)
}

// describedReader lets an FSM learn which snapshot it restores.
type describedReader struct {
	io.ReadCloser
	meta raft.SnapshotMeta
}

func openData(meta raft.SnapshotMeta, data []byte) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta.Size = int64(len(data))
	return &meta, describedReader{io.NopCloser(bytes.NewReader(data)), meta}, nil
}

// metaOf returns the metadata of the describedReader in source, if there is one.
func metaOf(source io.ReadCloser) raft.SnapshotMeta {
	if wrapper, ok := source.(raft.ReadCloserWrapper); ok {
		source = wrapper.WrappedReadCloser()
	}
	described, _ := source.(describedReader)
	return described.meta
}

// mergingStore is like rqlite's store. It lists only its newest snapshot. When it has three, it
// merges them into one with a new ID, and is busy meanwhile.
type mergingStore struct {
	shelf
	busyUntil time.Time
}

func (m *mergingStore) Create(v raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, _ raft.Transport) (raft.SnapshotSink, error) {
	return m.create(raft.SnapshotMeta{Version: v, Index: index, Term: term, Configuration: c, ConfigurationIndex: at}, func(s *shelved) {
		m.snapshots = append(m.snapshots, s)
		slices.SortStableFunc(m.snapshots, func(a, b *shelved) int {
			return cmp.Or(cmp.Compare(a.meta.Term, b.meta.Term), cmp.Compare(a.meta.Index, b.meta.Index))
		})
		if len(m.snapshots) == 3 {
			merged := &shelved{Buffer: m.snapshots[2].Buffer, meta: m.snapshots[2].meta}
			merged.meta.ID += "-merged"
			m.snapshots, m.busyUntil = []*shelved{merged}, time.Now().Add(300*time.Millisecond)
		}
	}), nil
}

func (m *mergingStore) List() ([]*raft.SnapshotMeta, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if time.Now().Before(m.busyUntil) {
		return nil, errBusy
	} else if len(m.snapshots) == 0 {
		return nil, nil
	}
	meta, _, err := m.open(m.snapshots[len(m.snapshots)-1].meta.ID)
	return []*raft.SnapshotMeta{meta}, err
}

func (m *mergingStore) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if time.Now().Before(m.busyUntil) {
		return nil, nil, errBusy
	}
	return m.open(id)
}

// liveStore is like Vault's store. It lists the database as its only snapshot, so Persist writes
// nothing. A received snapshot can be opened by its own ID, and is never listed.
type liveStore struct {
	shelf
	database *database
}

const liveID = "live"

func (l *liveStore) Create(v raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, _ raft.Transport) (raft.SnapshotSink, error) {
	return l.create(raft.SnapshotMeta{Version: v, Index: index, Term: term, Configuration: c, ConfigurationIndex: at}, func(s *shelved) {
		if s.Len() == 0 {
			s.meta.ID = liveID
		} else {
			l.snapshots = append(l.snapshots, s)
		}
	}), nil
}

func (l *liveStore) List() ([]*raft.SnapshotMeta, error) {
	meta, _, err := l.Open(liveID)
	if meta.Size = 0; meta.Index == 0 {
		return nil, err
	}
	return []*raft.SnapshotMeta{meta}, err
}

func (l *liveStore) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	if id != liveID {
		l.mu.Lock()
		defer l.mu.Unlock()
		return l.open(id)
	}
	d := l.database
	defer d.lock()()
	meta := d.meta
	meta.ID, meta.Version = liveID, 1
	return openData(meta, encodeDatabase(d.index, d.commands))
}

// liveFSM keeps the metadata for a liveStore, and is its own FSMSnapshot.
type liveFSM struct{ databaseFSM }

// ApplyBatch gets configurations together with their terms, unlike StoreConfiguration.
func (f liveFSM) ApplyBatch(entries []*raft.Log) []any {
	for _, e := range entries {
		if e.Type == raft.LogCommand {
			f.Apply(e)
			continue
		}
		f.service.mayCrash("apply")
		f.advance(raft.SnapshotMeta{Index: e.Index, Term: e.Term, Configuration: raft.DecodeConfiguration(e.Data), ConfigurationIndex: e.Index})
	}
	return make([]any, len(entries))
}

func (f liveFSM) advance(meta raft.SnapshotMeta) {
	defer f.lock()()
	if meta.Index >= f.meta.Index {
		f.meta, f.index = meta, meta.Index
	}
}

func (f liveFSM) Snapshot() (raft.FSMSnapshot, error) {
	f.service.mayCrash("snapshot")
	return f, nil
}

func (f liveFSM) Persist(sink raft.SnapshotSink) error {
	err := f.service.undergo("persist")
	if err == nil {
		f.advance(sink.(wrappedSink).SnapshotSink.(*shelved).meta)
	}
	return err
}

func (liveFSM) Release() {}
