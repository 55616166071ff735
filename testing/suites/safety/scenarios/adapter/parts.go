package adapter

import (
	"errors"
	"io"
	"net"
	"time"

	"github.com/hashicorp/raft"
	old "github.com/hashicorp/raft"
)

//lint:file-ignore ST1019 the two imports differ in the copies

// This file gives a service's stores, FSM and stream layer the types of the older version.

type stream struct{ raft.StreamLayer }

func (s stream) Dial(to old.ServerAddress, timeout time.Duration) (net.Conn, error) {
	return s.StreamLayer.Dial(raft.ServerAddress(to), timeout)
}

type logStore struct{ raft.LogStore }

func (s logStore) GetLog(index uint64, entry *old.Log) error {
	var e raft.Log
	if err := s.LogStore.GetLog(index, &e); errors.Is(err, raft.ErrLogNotFound) {
		return old.ErrLogNotFound
	} else if err != nil {
		return err
	}
	*entry = old.Log{Index: e.Index, Term: e.Term, Type: old.LogType(e.Type), Data: e.Data, Extensions: e.Extensions, AppendedAt: e.AppendedAt}
	return nil
}

func (s logStore) StoreLog(entry *old.Log) error { return s.LogStore.StoreLog(ownLog(entry)) }
func (s logStore) StoreLogs(entries []*old.Log) error {
	return s.LogStore.StoreLogs(each(entries, ownLog))
}

func (s logStore) IsMonotonic() bool {
	m, ok := s.LogStore.(raft.MonotonicLogStore)
	return ok && m.IsMonotonic()
}

type snapshotStore struct{ own raft.SnapshotStore }

func (s snapshotStore) Create(v old.SnapshotVersion, index, term uint64, c old.Configuration, at uint64, _ old.Transport) (old.SnapshotSink, error) {
	return s.own.Create(raft.SnapshotVersion(v), index, term, raft.Configuration{Servers: ownList(c)}, at, nil)
}

func (s snapshotStore) List() ([]*old.SnapshotMeta, error) {
	list, err := s.own.List()
	return each(list, oldMeta), err
}

func (s snapshotStore) Open(id string) (*old.SnapshotMeta, io.ReadCloser, error) {
	meta, state, err := s.own.Open(id)
	if err != nil {
		return nil, nil, err
	}
	return oldMeta(meta), state, nil
}

func oldFSM(own raft.FSM) old.FSM {
	if batching, ok := own.(raft.BatchingFSM); ok {
		return batchingFSM{fsm{own}, batching}
	}
	return fsm{own}
}

type fsm struct{ raft.FSM }

func (f fsm) Apply(entry *old.Log) any { return f.FSM.Apply(ownLog(entry)) }

func (f fsm) Snapshot() (old.FSMSnapshot, error) {
	s, err := f.FSM.Snapshot()
	return fsmSnapshot{s}, err
}

type batchingFSM struct {
	fsm
	own raft.BatchingFSM
}

func (f batchingFSM) ApplyBatch(entries []*old.Log) []any {
	return f.own.ApplyBatch(each(entries, ownLog))
}

type fsmSnapshot struct{ raft.FSMSnapshot }

func (s fsmSnapshot) Persist(sink old.SnapshotSink) error { return s.FSMSnapshot.Persist(sink) }

func ownLog(e *old.Log) *raft.Log {
	return &raft.Log{Index: e.Index, Term: e.Term, Type: raft.LogType(e.Type), Data: e.Data, Extensions: e.Extensions, AppendedAt: e.AppendedAt}
}

func oldMeta(m *raft.SnapshotMeta) *old.SnapshotMeta {
	return &old.SnapshotMeta{
		Version: old.SnapshotVersion(m.Version), ID: m.ID, Index: m.Index, Term: m.Term, Size: m.Size,
		Configuration: oldList(m.Configuration.Servers), ConfigurationIndex: m.ConfigurationIndex,
	}
}

func oldList(list []raft.Server) old.Configuration {
	return old.Configuration{Servers: each(list, func(s raft.Server) old.Server {
		return old.Server{Suffrage: old.ServerSuffrage(s.Suffrage), ID: old.ServerID(s.ID), Address: old.ServerAddress(s.Address)}
	})}
}

func ownList(c old.Configuration) []raft.Server {
	return each(c.Servers, func(s old.Server) raft.Server {
		return raft.Server{Suffrage: raft.ServerSuffrage(s.Suffrage), ID: raft.ServerID(s.ID), Address: raft.ServerAddress(s.Address)}
	})
}

func each[From, To any](list []From, convert func(From) To) (converted []To) {
	for _, v := range list {
		converted = append(converted, convert(v))
	}
	return converted
}
