// Package adapter implements the interfaces of package library with the version that it imports as
// old. Here that is the program's own version. suite.BuildWithOlder compiles a copy of this package
// for each older version, and changes only that import.
package adapter

import (
	"io"
	"time"

	"github.com/hashicorp/raft"
	old "github.com/hashicorp/raft"
)

//lint:file-ignore ST1019 the two imports differ in the copies

// Node is a library.Node.
type Node struct{ *old.Raft }

func (n Node) Apply(command []byte, timeout time.Duration) error {
	return wait(n.Raft.Apply(command, timeout))
}

func (n Node) Barrier() error            { return wait(n.Raft.Barrier(0)) }
func (n Node) VerifyLeader() error       { return wait(n.Raft.VerifyLeader()) }
func (n Node) Shutdown() error           { return wait(n.Raft.Shutdown()) }
func (n Node) Snapshot() error           { return wait(n.Raft.Snapshot()) }
func (n Node) LeadershipTransfer() error { return wait(n.Raft.LeadershipTransfer()) }
func (n Node) State() raft.RaftState     { return raft.RaftState(n.Raft.State()) }

func (n Node) AddVoter(s raft.Server) error {
	return wait(n.Raft.AddVoter(old.ServerID(s.ID), old.ServerAddress(s.Address), 0, 0))
}

func (n Node) AddNonvoter(s raft.Server) error {
	return wait(n.Raft.AddNonvoter(old.ServerID(s.ID), old.ServerAddress(s.Address), 0, 0))
}

func (n Node) DemoteVoter(id raft.ServerID) error {
	return wait(n.Raft.DemoteVoter(old.ServerID(id), 0, 0))
}

func (n Node) RemoveServer(id raft.ServerID) error {
	return wait(n.Raft.RemoveServer(old.ServerID(id), 0, 0))
}

func (n Node) LeadershipTransferToServer(s raft.Server) error {
	return wait(n.Raft.LeadershipTransferToServer(old.ServerID(s.ID), old.ServerAddress(s.Address)))
}

func (n Node) Restore(meta *raft.SnapshotMeta, state io.Reader) error {
	return ownError(n.Raft.Restore(oldMeta(meta), state, 0))
}

func (n Node) Members() []raft.Server { return ownList(n.GetConfiguration().Configuration()) }

func wait(f old.Future) error { return ownError(f.Error()) }

// sentinels maps the older version's errors that a service tests for to the program's own.
var sentinels = map[error]error{
	old.ErrNotLeader:      raft.ErrNotLeader,
	old.ErrLeadershipLost: raft.ErrLeadershipLost,
	old.ErrEnqueueTimeout: raft.ErrEnqueueTimeout,
	old.ErrCantBootstrap:  raft.ErrCantBootstrap,
}

func ownError(err error) error {
	for theirs, own := range sentinels {
		if err == theirs {
			return own
		}
	}
	return err
}
