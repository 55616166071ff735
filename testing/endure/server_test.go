package endure_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/layout"
	"github.com/hashicorp/raft/internal/pacing"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/internal/testkit/simdisk"
	"github.com/hashicorp/raft/internal/testkit/simnet"
	"github.com/hashicorp/raft/internal/vfs"
	"github.com/hashicorp/raft/internal/wal"
	"github.com/hashicorp/raft/raftadmin"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/raftnode"
)

// This file runs a server in each set-up.

// voters are IDs and addresses, like nonvoterID.
var voters = []string{"a", "b", "c"}

const nonvoterID = "d"

// The load goes to busyGroup. The voters' hosts also have the idleGroups.
const busyGroup = "busy"

var idleGroups = []string{"idle1", "idle2", "idle3"}

const (
	// shortCount replaces SnapshotThreshold and TrailingLogs, which suit a far higher rate of
	// commands. With it, each check takes a snapshot.
	shortCount = 32

	// betweenSnapshots is the longest time between two checks, with the default SnapshotInterval.
	betweenSnapshots = 4 * time.Minute

	// segmentSize is the size of a file of a host's log. private.OpenLog chooses the same.
	segmentSize = 64 << 10
)

func tune(_ string, conf *raft.Config) {
	conf.SnapshotThreshold, conf.TrailingLogs = shortCount, shortCount
	conf.HeartbeatTimeout, conf.ElectionTimeout, conf.LeaderLeaseTimeout = *timeout, *timeout, *timeout
}

// server is a machine.
type server struct {
	id      string
	setup   setup
	network *simnet.Network
	fault   atomic.Pointer[fault] // nil on a healthy server
	dials   tally                 // by address
	lines   tally                 // by message

	beforeRestore func()

	files   *simdisk.Sparse
	records *records // the service's log store
	dir     string   // on a real disk, for the snapshots of ownLog

	*process // nil while the server is down
}

// process is a server from one start until it is killed.
type process struct {
	brake  brake
	port   countingPort
	logger *slog.Logger
	state  *numbers

	node  *raft.Raft
	host  *raftgroups.Host
	close func(context.Context) error
}

func (s *server) start() error {
	b := brake{&s.fault, make(chan struct{})}
	s.process = &process{
		brake: b, port: countingPort{s.network.Listen(s.id), &s.dials}, logger: slog.New(countingHandler{s.id, &s.lines, nil}),
		state: &numbers{brake: b, beforeRestore: s.beforeRestore}, close: func(context.Context) error { return nil },
	}
	// Only the log's syncs may wait; see simdisk.DelayLog.
	s.files.BeforeSync = func(name string, written int) {
		if filepath.Dir(name) == s.logDir() {
			b.onWrite(written)
		}
	}
	switch s.setup {
	case newRaft:
		return s.openNewRaft()
	case ownLog:
		return s.openNode(s.dir, raftnode.Store{Log: logStore{s.records, b}})
	case defaultLog:
		return s.openDefaultStores()
	default:
		return s.openHost()
	}
}

// kill takes the port and the disk from the process, and then ends it.
func (s *server) kill() {
	p := s.process
	p.port.Close()
	s.process, s.files = nil, s.files.Clone()
	close(p.brake.killed)
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	_ = p.close(ctx) // a killed process reports nothing
}

func (s *server) isVoter() bool { return s.id != nonvoterID }

func (s *server) config() *raft.Config {
	conf := raft.DefaultConfig()
	tune("", conf)
	conf.LocalID, conf.Logger = raft.ServerID(s.id), raft.SlogLogger(s.logger)
	return conf
}

// transport has the settings that raftnode gives its own.
func (s *server) transport() *raft.NetworkTransport {
	return raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: s.port, MaxPool: 3, Timeout: 10 * time.Second, Logger: raft.SlogLogger(s.logger),
	})
}

func (s *server) openNewRaft() error {
	opened, err := private.OpenSnapshots(s.files, simdisk.Dir, 2)
	if err != nil {
		return err
	}
	conf, log, snapshots, trans := s.config(), logStore{s.records, s.brake}, opened.(raft.SnapshotStore), s.transport()
	if s.isVoter() {
		var members raft.Configuration
		for _, id := range voters {
			members.Servers = append(members.Servers, raft.Server{ID: raft.ServerID(id), Address: raft.ServerAddress(id)})
		}
		if err := raft.BootstrapCluster(conf, log, log, snapshots, trans, members); err != nil && !errors.Is(err, raft.ErrCantBootstrap) {
			return err
		}
	}
	node, err := raft.NewRaft(conf, s.state, log, log, snapshots, trans)
	if err == nil {
		s.node, s.close = node, func(context.Context) error { return node.Shutdown().Error() }
	}
	return err
}

// openDefaultStores passes raftnode the stores that it would open itself on a real disk.
func (s *server) openDefaultStores() error {
	snapshots, err := private.OpenSnapshots(s.files, simdisk.Dir, 2)
	if err != nil {
		return err
	}
	private.WatchSpace(snapshots, vfs.SpaceWatch{LimitsLog: true, Measure: s.files.Space})
	private.SnapshotBySize(snapshots, pacing.SnapshotRule{Threshold: shortCount, Trailing: shortCount, ShortLog: 64 << 20})
	log, err := private.OpenLog(s.files, s.logDir())
	if err != nil {
		return err
	}
	return s.openNode("", raftnode.Store{Log: log.(raft.LogStore), Snapshots: snapshots.(raft.SnapshotStore)})
}

func (s *server) openNode(dir string, store raftnode.Store) error {
	config := raftnode.Config{ID: s.id, Dir: dir, Join: voters, Store: store, Raft: s.config(), Transport: s.transport()}
	if !s.isVoter() {
		config.Join = append(slices.Clone(voters), s.id)
	}
	node, err := raftnode.Open(config, s.state)
	if err == nil {
		s.node, s.close = node.Raft, node.Shutdown
	}
	return err
}

// hostFiles keeps a host from choosing the size of its log's files.
type hostFiles struct{ *simdisk.Sparse }

func (hostFiles) SegmentSize() int64 { return segmentSize }

func (s *server) openHost() error {
	config := raftgroups.Config{ID: s.id, Dir: simdisk.Dir, Stream: s.port, Logger: s.logger, Silence: *timeout, Tune: tune}
	opened, err := private.OpenHost(config, hostFiles{s.files})
	if err != nil {
		return err
	}
	s.host = opened.(*raftgroups.Host)
	s.close = s.host.Close
	open := s.host.Join
	if s.isVoter() {
		open = s.host.Open
		for _, group := range idleGroups {
			if _, err := open(group, &numbers{brake: s.brake, beforeRestore: func() {}}, voters...); err != nil {
				return err
			}
		}
	}
	node, err := open(busyGroup, s.state, voters...)
	if err == nil {
		s.node = node.Raft
	}
	return err
}

func (s *server) logDir() string {
	if s.setup == host {
		return layout.SharedLog(simdisk.Dir)
	}
	return filepath.Join(simdisk.Dir, layout.OwnName)
}

// logSize returns the bytes of the server's log, without the files that only reserve space.
func (s *server) logSize() int64 {
	size := s.records.size()
	files, _ := s.files.ReadDir(s.logDir()) // the service's log store has no directory
	for _, file := range files {
		if info, err := file.Info(); err == nil && !strings.HasPrefix(file.Name(), wal.ReservePrefix) {
			size += info.Size()
		}
	}
	return size
}

// snapshots returns the last index of each snapshot on the server's disk, finished or not.
func (s *server) snapshots() (indexes []uint64) {
	var files vfs.FS = s.files
	dir := filepath.Join(simdisk.Dir, "snapshots")
	switch s.setup {
	case ownLog:
		files, dir = vfs.OS{}, filepath.Join(s.dir, "snapshots")
	case host:
		dir = layout.GroupSnapshots(layout.GroupDir(simdisk.Dir, busyGroup))
	}
	entries, _ := files.ReadDir(dir) // a missing directory has no snapshots
	for _, e := range entries {
		var term, index uint64
		if _, err := fmt.Sscanf(e.Name(), "%d-%d-", &term, &index); err == nil {
			indexes = append(indexes, index)
		}
	}
	return indexes
}

// checkHasBase returns an error if the server lacks the snapshot that its next start needs.
func (s *server) checkHasBase() error {
	base := s.node.Status().SnapshotIndex
	if stored := s.snapshots(); base > slices.Max(append(stored, 0)) {
		return fmt.Errorf("the log of %s continues the snapshot of entry %d, but its disk has those of %v", s.id, base, stored)
	}
	return nil
}

// checkReady returns the reason why the server's readiness probe fails, or nil.
func (s *server) checkReady() error {
	var handler http.Handler = &raftadmin.Handler{Raft: s.node}
	if s.host != nil {
		handler = &raftadmin.HostHandler{Host: s.host}
	}
	answer := httptest.NewRecorder()
	if handler.ServeHTTP(answer, httptest.NewRequest(http.MethodGet, "/raft/ready", nil)); answer.Code != http.StatusOK {
		return fmt.Errorf("%s is not ready: %s", s.id, strings.TrimSpace(answer.Body.String()))
	}
	return nil
}

// checkConditions returns the conditions that the server reports in any of its groups, or nil.
func (s *server) checkConditions() error {
	problems := s.node.Status().Problems
	if s.host != nil && s.isVoter() {
		for _, group := range idleGroups {
			problems = append(problems, s.host.Node(group).Status().Problems...)
		}
	}
	if len(problems) > 0 {
		return fmt.Errorf("%s reports %+v", s.id, problems)
	}
	return nil
}
