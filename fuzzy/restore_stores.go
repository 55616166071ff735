package fuzzy

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// This file has the snapshot stores that the random restore scenarios use. Two of the stores, vault
// and journal, also act as the FSM.

// shelf imitates a third-party SnapshotStore. It keeps every snapshot, and gives a node no way to
// remove a snapshot.
type shelf struct {
	mu        sync.Mutex
	created   int
	snapshots []*shelfSink // the newest first
}

type shelfSink struct {
	bytes.Buffer
	shelf  *shelf
	meta   raft.SnapshotMeta
	isOver bool
}

func (s *shelf) Create(version raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, _ raft.Transport) (raft.SnapshotSink, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.created++
	id := fmt.Sprintf("%d-%d-%d", term, index, s.created)
	return &shelfSink{shelf: s, meta: raft.SnapshotMeta{Version: version, ID: id, Index: index, Term: term, Configuration: c, ConfigurationIndex: at}}, nil
}

func (s *shelf) List() (list []*raft.SnapshotMeta, _ error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, snapshot := range s.snapshots {
		meta := snapshot.meta
		list = append(list, &meta)
	}
	return list, nil
}

func (s *shelf) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	found := s.find(func(snapshot *shelfSink) bool { return snapshot.meta.ID == id })
	if found == nil {
		return nil, nil, fmt.Errorf("no snapshot %s", id)
	}
	meta := found.meta
	return &meta, io.NopCloser(strings.NewReader(found.String())), nil
}

// find returns the newest snapshot that matches, or nil.
func (s *shelf) find(matches func(*shelfSink) bool) *shelfSink {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i := slices.IndexFunc(s.snapshots, matches); i >= 0 {
		return s.snapshots[i]
	}
	return nil
}

func (s *shelfSink) ID() string { return s.meta.ID }

func (s *shelfSink) Cancel() error {
	s.isOver = true
	return nil
}

func (s *shelfSink) Close() error {
	s.shelf.mu.Lock()
	defer s.shelf.mu.Unlock()
	if !s.isOver {
		s.isOver, s.meta.Size = true, int64(s.Len())
		s.shelf.snapshots = slices.Insert(s.shelf.snapshots, 0, s)
		slices.SortStableFunc(s.shelf.snapshots, func(a, b *shelfSink) int {
			return cmp.Or(cmp.Compare(b.meta.Term, a.meta.Term), cmp.Compare(b.meta.Index, a.meta.Index))
		})
	}
	return nil
}

// vault imitates HashiCorp Vault, where one object is both the FSM and the SnapshotStore. The state
// is a file, and that file is the only snapshot that List returns. Taking a snapshot therefore
// copies no data. A snapshot from the leader is written to a temporary file, which Restore renames
// to replace the state file.
type vault struct {
	*ledger
	received shelf
	opened   atomic.Pointer[raft.SnapshotMeta] // the received snapshot that was opened last
}

const vaultState = "state"

func (v *vault) ApplyBatch(entries []*raft.Log) (responses []any) {
	v.change(true, func(i *image) {
		for _, e := range entries {
			if i.Meta.Index, i.Meta.Term = e.Index, e.Term; e.Type == raft.LogConfiguration {
				i.Meta.Configuration, i.Meta.ConfigurationIndex = raft.DecodeConfiguration(e.Data), e.Index
			} else {
				i.State += string(e.Data)
			}
			responses = append(responses, i.State)
		}
	})
	return responses
}

// Snapshot copies no state, because the state file already is the snapshot. Persisting the snapshot
// only updates the index and term in that file. The update is needed because Raft does not pass
// every type of entry to the FSM, so the file's index and term may lag behind.
func (v *vault) Snapshot() (raft.FSMSnapshot, error) {
	return persister(func(sink raft.SnapshotSink) error {
		own := sink.(*shelfSink)
		own.meta.ID = vaultState
		v.change(true, func(i *image) {
			if own.meta.Index >= i.Meta.Index && own.meta.Term >= i.Meta.Term {
				i.Meta = own.meta
			}
		})
		return own.Cancel()
	}), nil
}

func (v *vault) Restore(r io.ReadCloser) error {
	from := v.opened.Swap(nil)
	if from == nil {
		return errors.Join(errors.New("only a received snapshot can be restored"), r.Close())
	}
	v.received.mu.Lock()
	v.received.snapshots = filter(v.received.snapshots, func(s *shelfSink) bool { return s.meta.ID != from.ID })
	v.received.mu.Unlock()
	return v.replace(r, true, *from)
}

func (v *vault) Create(version raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, t raft.Transport) (raft.SnapshotSink, error) {
	return v.received.Create(version, index, term, c, at, t)
}

func (v *vault) List() ([]*raft.SnapshotMeta, error) {
	if meta, _, _ := v.Open(vaultState); meta.Index > 0 { // opening the state file never fails
		return []*raft.SnapshotMeta{meta}, nil
	}
	return nil, nil
}

func (v *vault) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	if id != vaultState {
		meta, r, err := v.received.Open(id)
		if err == nil {
			v.opened.Store(meta)
		}
		return meta, r, err
	}
	now := *v.now.Load()
	now.Meta.ID, now.Meta.Version, now.Meta.Size = vaultState, raft.SnapshotVersionMax, int64(len(now.State))
	return &now.Meta, io.NopCloser(strings.NewReader(now.State)), nil
}

// journal is both an FSM and a SnapshotStore with incremental snapshots, as in rqlite. Each command
// adds a word to the state. Snapshot returns only the words that were added since the last Snapshot
// or Restore, so each word is returned once. The words must be persisted to a sink from the
// journal's own Create method, because that sink appends them to the previous snapshot.
type journal struct {
	*ledger
	raft.SnapshotStore // shelf, wrapped by the server's simulated disk
	shelf              *shelf
	history            *history

	handedOver string // the state at the last Snapshot or Restore

	// needsFull is true if a write to the store has failed, so the next snapshot must be a full
	// one.
	needsFull atomic.Bool
}

type journalSink struct {
	raft.SnapshotSink
	journal *journal
}

// increment is an incremental snapshot: the change from one state of a journal to a later one.
// An increment from the empty state is a full snapshot.
type increment struct {
	journal  *journal
	from, to string
}

func (j *journal) Snapshot() (raft.FSMSnapshot, error) {
	i := increment{j, j.handedOver, j.state()}
	if j.handedOver = i.to; j.needsFull.Swap(false) {
		i.from = ""
	}
	return i, nil
}

func (i increment) Persist(sink raft.SnapshotSink) error {
	j := i.journal
	if _, isOwn := sink.(journalSink); !isOwn || !j.has(i.from) {
		j.history.fail(lostIncrement, "a sink of type %T cannot continue %q", sink, i.from)
	}
	if i.from != "" {
		j.history.count(incrementStored)
	}
	return writing(i.to).Persist(sink)
}

func (i increment) Release() {
	if j := i.journal; !j.has(i.to) && !j.needsFull.Load() && !j.hasCrashed() {
		j.history.fail(lostIncrement, "%q was released, and is not stored", i.to)
	}
}

// has reports whether the store holds a snapshot of the given state. An incremental snapshot can
// then build on that state.
func (j *journal) has(state string) bool {
	return state == "" || j.shelf.find(func(s *shelfSink) bool { return s.String() == state }) != nil
}

func (j *journal) Restore(r io.ReadCloser) error {
	err := j.ledger.Restore(r)
	j.handedOver = j.state()
	return err
}

func (j *journal) Create(version raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, t raft.Transport) (raft.SnapshotSink, error) {
	sink, err := j.SnapshotStore.Create(version, index, term, c, at, t)
	if j.noting(err) != nil {
		return nil, err
	}
	return journalSink{sink, j}, nil
}

// noting returns err unchanged. If err is not nil, the next snapshot will be a full one.
func (j *journal) noting(err error) error {
	if err != nil {
		j.needsFull.Store(true)
	}
	return err
}

func (s journalSink) Write(p []byte) (int, error) {
	n, err := s.SnapshotSink.Write(p)
	return n, s.journal.noting(err)
}

func (s journalSink) Close() error { return s.journal.noting(s.SnapshotSink.Close()) }
