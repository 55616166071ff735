package main

import (
	"bytes"
	"io"
	"reflect"
	"slices"
	"strings"

	"github.com/hashicorp/raft"
)

// This file has the wrappers that a service puts around its stores and its transport.

// assemble sets the service's stores. It leaves a FileSnapshotStore to the library.
func (s *service) assemble() (err error) {
	s.disk.logs.before(s.undergo)
	s.disk.stable.before(s.undergo)
	if s.traits.Has("fewkeys") {
		s.disk.stable.onlyKeys = []string{"CurrentTerm", "LastVoteTerm", "LastVoteCand"}
	}
	if s.traits.Has("merging", "live") {
		s.snaps = wrappedSnapshots{s.disk.snaps, s}
	}
	if s.logs = s.disk.logs; s.traits.Has("monotonic") {
		s.logs = monotonicStore{s.logs}
	}
	// hashicorp/raft compacts while it appends. It would wait for the mutex of this library's
	// cache, and such a wait stops the virtual clock.
	if s.traits.Has("cache") && !s.runsHashicorp() {
		s.logs, err = raft.NewLogCache(16, s.logs)
	}
	return err
}

// lacksNewestSnapshot reports whether the newest stored snapshot has commands that the state lacks.
// Faults do not affect its calls.
func (s *service) lacksNewestSnapshot() bool {
	store := s.snaps
	if wrapped, ok := store.(wrappedSnapshots); ok {
		store = wrapped.inner
	}
	list, _ := store.List()
	if len(list) == 0 {
		return false
	}
	_, source, err := store.Open(list[0].ID)
	if err != nil {
		return false
	}
	defer source.Close()
	data, _ := io.ReadAll(source)
	data = withoutFiller(data)
	const indexSize = 8
	return len(data) > indexSize && !bytes.HasPrefix(encodeDatabase(0, s.database.all())[indexSize:], data[indexSize:])
}

type monotonicStore struct{ raft.LogStore }

func (monotonicStore) IsMonotonic() bool { return true }

// wrappedSnapshots hides the types of a store and its sinks, and exposes their calls to faults.
type wrappedSnapshots struct {
	inner   raft.SnapshotStore
	service *service
}

func (w wrappedSnapshots) Create(v raft.SnapshotVersion, index, term uint64, c raft.Configuration, at uint64, t raft.Transport) (raft.SnapshotSink, error) {
	w.service.mayCrash("create")
	sink, err := w.inner.Create(v, index, term, c, at, t)
	if err != nil {
		return nil, err
	}
	return wrappedSink{sink, w.service}, nil
}

func (w wrappedSnapshots) List() ([]*raft.SnapshotMeta, error) {
	if err := w.service.undergo("list"); err != nil {
		return nil, err
	}
	return w.inner.List()
}

func (w wrappedSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	if err := w.service.undergo("open"); err != nil {
		return nil, nil, err
	}
	return w.inner.Open(id)
}

type wrappedSink struct {
	raft.SnapshotSink
	service *service
}

func (w wrappedSink) Write(b []byte) (int, error) {
	if err := w.service.undergo("write"); err != nil {
		return 0, err
	}
	return w.SnapshotSink.Write(b)
}

func (w wrappedSink) Close() error {
	if err := w.service.undergo("close"); err != nil {
		return err
	}
	return w.SnapshotSink.Close()
}

func (w wrappedSink) Cancel() error {
	w.service.mayCrash("close")
	return w.SnapshotSink.Cancel()
}

// commonTransport has the methods that hashicorp/raft knows.
type commonTransport interface {
	raft.Transport
	raft.WithPreVote
	raft.WithClose
}

// plainTransport carries only the fields that hashicorp/raft knows.
type plainTransport struct{ commonTransport }

var commonFields = strings.Fields(`RPCHeader Term Leader PrevLogEntry PrevLogTerm Entries LeaderCommitIndex LastLog Success
	NoRetryBackoff Candidate LastLogIndex LastLogTerm LeadershipTransfer Peers Granted SnapshotVersion Size ConfigurationIndex`)

// plain returns a copy of a message with only the common fields, and those that also names.
func plain[T any](message *T, also ...string) *T {
	stripped := *message
	v := reflect.ValueOf(&stripped).Elem()
	for i := range v.NumField() {
		if name := v.Type().Field(i).Name; v.Field(i).CanSet() && !slices.Contains(commonFields, name) && !slices.Contains(also, name) {
			v.Field(i).SetZero()
		}
	}
	return &stripped
}

// plainResult strips the response of a call that has returned err.
func plainResult[T any](resp *T, err error) error {
	*resp = *plain(resp)
	return err
}

func (plainTransport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

func (t plainTransport) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	return plainResult(resp, t.commonTransport.AppendEntries(id, to, plain(req), resp))
}

func (t plainTransport) RequestVote(id raft.ServerID, to raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	return plainResult(resp, t.commonTransport.RequestVote(id, to, plain(req), resp))
}

func (t plainTransport) RequestPreVote(id raft.ServerID, to raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	return plainResult(resp, t.commonTransport.RequestPreVote(id, to, plain(req), resp))
}

func (t plainTransport) InstallSnapshot(id raft.ServerID, to raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	return plainResult(resp, t.commonTransport.InstallSnapshot(id, to, plain(req, "Configuration"), resp, data))
}

func (t plainTransport) TimeoutNow(id raft.ServerID, to raft.ServerAddress, req *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse) error {
	return plainResult(resp, t.commonTransport.TimeoutNow(id, to, plain(req), resp))
}
