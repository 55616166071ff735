// Package library lets one program run servers with several versions of the Raft library. Its
// interfaces use the types of the version with which the program is built.
package library

import (
	"io"
	"time"

	"github.com/hashicorp/raft"
)

// Older has the versions that suite.BuildWithOlder has added to the program, by name.
var Older = map[string]func(Parts) (Server, error){}

// Parts are the things that a service hands to an older version.
type Parts struct {
	Config *raft.Config
	Logs   raft.LogStore
	Stable raft.StableStore
	Stream raft.StreamLayer

	// Without Snapshots, the version's own FileSnapshotStore keeps Retained snapshots in Dir.
	Snapshots raft.SnapshotStore
	Dir       string
	Retained  int
}

// A Server has its stores and its transport, and has not started yet.
type Server interface {
	Bootstrap([]raft.Server) error
	Recover(raft.FSM, []raft.Server) error
	Start(raft.FSM) (Node, error)
	io.Closer // closes the transport
}

// A Node has the methods of [raft.Raft], each of which waits for its future.
type Node interface {
	Apply(command []byte, timeout time.Duration) error
	Barrier() error
	VerifyLeader() error
	Shutdown() error

	AddVoter(raft.Server) error
	AddNonvoter(raft.Server) error
	DemoteVoter(raft.ServerID) error
	RemoveServer(raft.ServerID) error
	LeadershipTransfer() error
	LeadershipTransferToServer(raft.Server) error

	Snapshot() error
	Restore(*raft.SnapshotMeta, io.Reader) error

	State() raft.RaftState
	CurrentTerm() uint64
	LastIndex() uint64
	CommitIndex() uint64
	AppliedIndex() uint64
	Members() []raft.Server
}
