package sweep_test

import (
	"encoding/binary"
	"errors"
	"io"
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
	"github.com/hashicorp/raft/internal/testkit/simhost"
	"github.com/hashicorp/raft/internal/testkit/simnet"
	"github.com/hashicorp/raft/internal/testkit/simserver"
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
	simserver.Server
	network *simnet.Network
	disk    *crashtest.Disk
	isTight atomic.Bool // the disk reports little free space
	isDown  bool        // the workload has stopped the server

	// These belong to one process. Raft is nil until its start has succeeded.
	host  *raftgroups.Host
	state *numbers
}

func (s *server) space() vfs.Space {
	switch {
	case s.ID != victimID:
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

func (s *server) openNode() error {
	disk := &files{s.disk, s.space}
	store, err := simserver.OpenStores(disk, s.space)
	if err != nil {
		return err
	}
	// The usual reserve of 4 MiB would take most of the time of a run.
	snapshotFiles := private.SnapshotFilesOf(store.Snapshots)
	snapshotFiles.Reserve = reserve.New(disk, snapshotFiles.Dir+layout.ReserveSuffix, 128<<10)
	conf := raft.DefaultConfig()
	tune("", conf)
	s.Stream, s.state = s.network.Listen(s.ID), new(numbers)
	_, err = s.OpenNode(raftnode.Config{Join: addresses, Raft: conf, Store: store}, s.state)
	return err
}

// openHost keeps the host running if a group fails to open, so the next call needs no restart.
func (s *server) openHost() (err error) {
	if s.host == nil {
		s.Stream = s.network.Listen(s.ID)
		config := raftgroups.Config{BalanceDisabled: true, Tune: tune}
		if s.host, err = simhost.Open(&s.Server, config, &files{s.disk, s.space}); err != nil {
			return err
		}
	}
	if s.host.Node(idleGroup) == nil {
		if _, err := s.host.Open(idleGroup, new(numbers), addresses...); err != nil {
			return err
		}
	}
	s.state = new(numbers)
	return simhost.OpenGroup(&s.Server, s.host, busyGroup, s.state, addresses)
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
	case s.Raft != nil && s.Raft.State() == raft.Shutdown:
		return s.Raft.Status().StoreError
	}
	return ""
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
