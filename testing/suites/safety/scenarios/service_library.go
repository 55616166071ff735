package main

import (
	"io"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/suites/safety/scenarios/adapter"
	"github.com/hashicorp/raft/testing/suites/safety/scenarios/library"
	"github.com/hashicorp/raft/testing/suites/safety/words"
)

// This file selects the version of the library with which a service runs.

// newServer hands the service's stores to the library.
func (s *service) newServer() (library.Server, error) {
	if !s.isOlder() {
		return s.newOwnServer()
	}
	return s.older(library.Parts{
		Config: s.conf, Logs: s.logs, Stable: s.disk.stable, Stream: s.port,
		Snapshots: s.snaps, Dir: s.dir, Retained: retainedSnapshots,
	})
}

// isOlder reports whether the service runs another version than the program's own. The answers of
// such a service to its own callers are not judged.
func (s *service) isOlder() bool { return s.older != nil }

// runsHashicorp reports whether that older version is hashicorp/raft.
func (s *service) runsHashicorp() bool { return s.isOlder() && s.traits.Has("hashicorp") }

// ownServer uses the program's own version, with no adapter in between.
type ownServer struct {
	io.Closer
	*service
}

func (s *service) newOwnServer() (_ library.Server, err error) {
	if s.snaps == nil {
		if s.snaps, err = raft.NewFileSnapshotStoreWithLogger(s.dir, retainedSnapshots, s.conf.Logger); err != nil {
			return nil, err
		}
	}
	if s.traits.Has("sized") {
		s.snapshotBySize()
	}
	if s.traits.Has("ondisk") && s.lacksNewestSnapshot() {
		s.ledger.observe(words.Unrestored)
	}
	if s.traits.Has("wrapsink") {
		s.snaps = wrappedSnapshots{s.snaps, s}
	}
	inner := s.transportOn(s.port)
	switch {
	case s.traits.Has("wrapnet"):
		s.transport = struct{ commonTransport }{inner}
	case s.traits.Has("plainnet"):
		s.transport = plainTransport{inner}
	default:
		s.transport = inner
	}
	return ownServer{inner, s}, nil
}

func (s ownServer) Bootstrap(list []raft.Server) error {
	return raft.BootstrapCluster(s.conf, s.logs, s.disk.stable, s.snaps, s.transport, raft.Configuration{Servers: list})
}

func (s ownServer) Recover(fsm raft.FSM, list []raft.Server) error {
	return raft.RecoverCluster(s.conf, fsm, s.logs, s.disk.stable, s.snaps, s.transport, raft.Configuration{Servers: list})
}

func (s ownServer) Start(fsm raft.FSM) (_ library.Node, err error) {
	s.Raft, err = raft.NewRaft(s.conf, fsm, s.logs, s.disk.stable, s.snaps, s.transport)
	return adapter.Node{Raft: s.Raft}, err
}
