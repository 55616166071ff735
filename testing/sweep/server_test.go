package sweep_test

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/layout"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/internal/reserve"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/testkit/simdisk"
	"github.com/hashicorp/raft/internal/testkit/simnet"
	"github.com/hashicorp/raft/internal/vfs"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/raftnode"
)

// This file runs a server of either kind on a simulated disk and network.

// kind is a way to run a server.
type kind struct {
	name           string
	open           func(*server) error
	log, snapshots string // the directories
	steps          []step
}

// The workload uses busyGroup. A host must copy the entries of idleGroup to remove old segments.
const busyGroup, idleGroup = "busy", "idle"

var kinds = []kind{
	{"raftnode", (*server).openNode, filepath.Join(simdisk.Dir, layout.OwnName), filepath.Join(simdisk.Dir, "snapshots"), workload},
	{"host", (*server).openHost, layout.SharedLog(simdisk.Dir), layout.GroupSnapshots(layout.GroupDir(simdisk.Dir, busyGroup)),
		slices.Insert(slices.Clone(workload), 1, step{"a group comes and goes", (*run).addAndRemoveGroup, false})},
}

// addresses are also the servers' IDs.
var addresses = []string{victimID, "b", "c"}

const victimID = "a"

type server struct {
	id      string
	network *simnet.Network
	logger  *slog.Logger
	disk    *crashtest.Disk
	isTight atomic.Bool // the disk reports little free space
	isDown  bool        // the workload has stopped the server

	// These belong to one process.
	port  *simnet.Port
	host  *raftgroups.Host
	node  *raftnode.Node // nil until the start has succeeded
	state *numbers
}

func (s *server) space() vfs.Space {
	switch {
	case s.id != victimID:
		return vfs.Space{} // saves the time for a host's reserve
	case s.isTight.Load():
		return vfs.Space{Total: 32 << 20, Free: 2 << 20}
	}
	return vfs.Space{Total: 32 << 20, Free: 24 << 20}
}

// tune keeps the log short. Its long timeouts save heartbeats, which would take most of a run's time.
func tune(_ string, conf *raft.Config) {
	conf.TrailingLogs = 4
	conf.HeartbeatTimeout, conf.ElectionTimeout, conf.LeaderLeaseTimeout = 5*time.Second, 5*time.Second, 5*time.Second
}

// openNode passes raftnode the kinds of stores that it would open itself on a real disk.
func (s *server) openNode() error {
	disk := &files{s.disk, s.space}
	snapshots, err := private.OpenSnapshots(disk, simdisk.Dir, 2)
	if err != nil {
		return err
	}
	// The usual reserve of 4 MiB would take most of the time of a run.
	snapshotFiles := private.SnapshotFilesOf(snapshots)
	snapshotFiles.Reserve = reserve.New(disk, snapshotFiles.Dir+layout.ReserveSuffix, 128<<10)
	private.WatchSpace(snapshots, vfs.SpaceWatch{LimitsLog: true, Measure: s.space})
	log, err := private.OpenLog(disk, filepath.Join(simdisk.Dir, layout.OwnName))
	if err != nil {
		return err
	}
	conf := raft.DefaultConfig()
	tune("", conf)
	s.port, s.state = s.network.Listen(s.id), new(numbers)
	s.node, err = raftnode.Open(raftnode.Config{
		ID: s.id, Join: addresses, Raft: conf, Logger: s.logger,
		Store:     raftnode.Store{Log: log.(raft.LogStore), Snapshots: snapshots.(raft.SnapshotStore)},
		Transport: raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{Stream: s.port, MaxPool: 2, Timeout: 5 * time.Second, Logger: raft.SlogLogger(s.logger)}),
	}, s.state)
	return err
}

// openHost keeps the host running if a group fails to open, so the next call needs no restart.
func (s *server) openHost() (err error) {
	if s.host == nil {
		s.port = s.network.Listen(s.id)
		config := raftgroups.Config{ID: s.id, Dir: simdisk.Dir, Stream: s.port, Logger: s.logger, BalanceDisabled: true, Tune: tune}
		host, err := private.OpenHost(config, &files{s.disk, s.space})
		if err != nil {
			return err
		}
		s.host = host.(*raftgroups.Host)
	}
	if s.host.Node(idleGroup) == nil {
		if _, err := s.host.Open(idleGroup, new(numbers), addresses...); err != nil {
			return err
		}
	}
	s.state = new(numbers)
	s.node, err = s.host.Open(busyGroup, s.state, addresses...)
	return err
}

// failure returns the reason that the server gives for having stopped by itself, or "".
func (s *server) failure() string {
	switch {
	case s.host != nil && s.host.Err() != nil:
		return s.host.Err().Error()
	case s.host != nil:
		if failed := s.host.Status().Failed; len(failed) > 0 {
			return failed[0].Reason
		}
	case s.node != nil && s.node.State() == raft.Shutdown:
		return s.node.Status().StoreError
	}
	return ""
}

// stop ends the process, and returns the error of its shutdown.
func (s *server) stop() (err error) {
	if s.host != nil {
		err = s.host.Close(context.Background())
	} else if s.node != nil {
		err = s.node.Shutdown(context.Background())
	}
	s.host, s.node = nil, nil
	return err
}

// numbers is an FSM that keeps the number at the beginning of each command.
type numbers struct {
	mu  sync.Mutex
	all []uint64
}

func (n *numbers) list() []uint64 {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Clone(n.all)
}

func (n *numbers) Apply(entry *raft.Log) any {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.all = append(n.all, binary.BigEndian.Uint64(entry.Data))
	return nil
}

// padding makes a snapshot so large that it is written in the background, and read in pieces.
var padding [132 << 10]byte

func (n *numbers) Snapshot() (raft.FSMSnapshot, error) { return numbersSnapshot(n.list()), nil }

func (n *numbers) Restore(r io.ReadCloser) error {
	if _, err := io.CopyN(io.Discard, r, int64(len(padding))); err != nil {
		return err
	}
	b, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.all = make([]uint64, len(b)/8)
	_, err = binary.Decode(b, binary.BigEndian, n.all)
	return err
}

type numbersSnapshot []uint64

// Persist closes the sink itself, as most do. The store then flags the snapshot for a moment.
func (s numbersSnapshot) Persist(sink raft.SnapshotSink) error {
	_, err := sink.Write(padding[:])
	if err = errors.Join(err, binary.Write(sink, binary.BigEndian, []uint64(s))); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

func (numbersSnapshot) Release() {}
