// Package simserver opens, closes and kills a server whose real code runs inside a test, on a
// simulated disk and network. Package simhost opens such a server as a host. It is separate because
// the tests inside raftgroups depend on this package.
package simserver

import (
	"context"
	"log/slog"
	"path/filepath"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/layout"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/internal/testkit/simdisk"
	"github.com/hashicorp/raft/internal/vfs"
	"github.com/hashicorp/raft/raftnode"
)

// Server runs one node or host at a time. Its ID is also its address.
type Server struct {
	ID     string
	Stream raft.StreamLayer // each start needs a new one
	TLS    *raft.TransportTLS
	Logger *slog.Logger

	Raft     *raft.Raft                  // the node that was opened last, or nil
	Shutdown func(context.Context) error // ends the node or host, or is nil
}

// NewTransport returns a transport with the settings that raftnode gives its own.
func NewTransport(stream raft.StreamLayer, tls *raft.TransportTLS, logger *slog.Logger) *raft.NetworkTransport {
	return raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: stream, TLS: tls, Logger: raft.SlogLogger(logger), MaxPool: 3, Timeout: 10 * time.Second,
	})
}

// OpenRaft starts the server with NewRaft. A founder with an empty log bootstraps the cluster.
func (s *Server) OpenRaft(conf *raft.Config, fsm raft.FSM, store raftnode.Store,
	trans raft.Transport, founders []string) error {
	conf.LocalID, conf.Logger = raft.ServerID(s.ID), raft.SlogLogger(s.Logger)
	r, err := raft.NewRaft(conf, fsm, store.Log, store.Stable, store.Snapshots, trans)
	if err != nil {
		return err
	}
	s.Raft, s.Shutdown = r, func(context.Context) error { return r.Shutdown().Error() }
	if !slices.Contains(founders, s.ID) || r.LastIndex() > 0 {
		return nil
	}
	var all []raft.Server
	for _, id := range founders {
		all = append(all, raft.Server{ID: raft.ServerID(id), Address: raft.ServerAddress(id)})
	}
	return r.BootstrapCluster(raft.Configuration{Servers: all}).Error()
}

// NodeConfig gives config the server's ID, logger and transport, and adds the server to Join.
func (s *Server) NodeConfig(config raftnode.Config) raftnode.Config {
	config.ID, config.Logger, config.Transport = s.ID, s.Logger, NewTransport(s.Stream, s.TLS, s.Logger)
	if !slices.Contains(config.Join, s.ID) {
		config.Join = append(slices.Clone(config.Join), s.ID)
	}
	return config
}

// OpenNode starts the server with raftnode, after NodeConfig has completed config.
func (s *Server) OpenNode(config raftnode.Config, fsm raft.FSM) (*raftnode.Node, error) {
	node, err := raftnode.Open(s.NodeConfig(config), fsm)
	if err == nil {
		s.Raft, s.Shutdown = node.Raft, node.Shutdown
	}
	return node, err
}

// OpenStores opens in [simdisk.Dir] the kinds of stores that raftnode opens on a real disk.
func OpenStores(files vfs.FS, measure func() vfs.Space) (raftnode.Store, error) {
	snapshots, err := private.OpenSnapshots(files, simdisk.Dir, 2)
	if err != nil {
		return raftnode.Store{}, err
	}
	private.WatchSpace(snapshots, vfs.SpaceWatch{LimitsLog: true, Measure: measure})
	log, err := private.OpenLog(files, filepath.Join(simdisk.Dir, layout.OwnName))
	if err != nil {
		return raftnode.Store{}, err
	}
	return raftnode.Store{Log: log.(raft.LogStore), Snapshots: snapshots.(raft.SnapshotStore)}, nil
}

// Close shuts down what is open, if anything, and returns the error of that shutdown.
func (s *Server) Close(ctx context.Context) (err error) {
	if s.Shutdown != nil {
		err = s.Shutdown(ctx)
		s.Raft, s.Shutdown = nil, nil
	}
	return err
}

// Kill closes the server's port, calls takeDisk, and then ends the server without giving it time.
// The port goes first, so that no other server hears of a write that the disk has not kept.
func (s *Server) Kill(takeDisk func()) {
	s.Stream.Close()
	takeDisk()
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	_ = s.Close(ctx) // A killed process reports nothing.
}
