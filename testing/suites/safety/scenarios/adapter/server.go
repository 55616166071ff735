package adapter

import (
	"time"

	"github.com/hashicorp/raft"
	old "github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/suites/safety/scenarios/library"
)

//lint:file-ignore ST1019 the two imports differ in the copies

type server struct {
	*old.NetworkTransport
	conf      *old.Config
	logs      old.LogStore
	stable    old.StableStore
	snapshots old.SnapshotStore
}

// NewServer assembles a server from a service's parts.
func NewServer(p library.Parts) (_ library.Server, err error) {
	s := server{conf: oldConfig(p.Config), logs: logStore{p.Logs}, stable: p.Stable, snapshots: snapshotStore{p.Snapshots}}
	if p.Snapshots == nil {
		if s.snapshots, err = old.NewFileSnapshotStoreWithLogger(p.Dir, p.Retained, s.conf.Logger); err != nil {
			return nil, err
		}
	}
	s.NetworkTransport = old.NewNetworkTransportWithLogger(stream{p.Stream}, 3, 10*time.Second, s.conf.Logger)
	return s, nil
}

// oldConfig copies the settings that the service changes.
func oldConfig(own *raft.Config) *old.Config {
	c := old.DefaultConfig()
	c.LocalID, c.Logger, c.NotifyCh, c.CommitTimeout = old.ServerID(own.LocalID), own.Logger, own.NotifyCh, own.CommitTimeout
	c.PreVoteDisabled, c.NoSnapshotRestoreOnStart = own.PreVoteDisabled, own.NoSnapshotRestoreOnStart
	c.SnapshotInterval, c.SnapshotThreshold, c.TrailingLogs = own.SnapshotInterval, own.SnapshotThreshold, own.TrailingLogs
	return c
}

func (s server) Bootstrap(list []raft.Server) error {
	return ownError(old.BootstrapCluster(s.conf, s.logs, s.stable, s.snapshots, s.NetworkTransport, oldList(list)))
}

func (s server) Recover(fsm raft.FSM, list []raft.Server) error {
	return old.RecoverCluster(s.conf, oldFSM(fsm), s.logs, s.stable, s.snapshots, s.NetworkTransport, oldList(list))
}

func (s server) Start(fsm raft.FSM) (library.Node, error) {
	r, err := old.NewRaft(s.conf, oldFSM(fsm), s.logs, s.stable, s.snapshots, s.NetworkTransport)
	return Node{r}, err
}
