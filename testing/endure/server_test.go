package endure_test

import (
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
	"github.com/hashicorp/raft/internal/testkit/simhost"
	"github.com/hashicorp/raft/internal/testkit/simnet"
	"github.com/hashicorp/raft/internal/testkit/simserver"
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
	simserver.Server
	setup   setup
	network *simnet.Network
	fault   atomic.Pointer[fault] // nil on a healthy server
	dials   tally                 // by address
	lines   tally                 // by message

	beforeRestore func()

	files   *simdisk.Sparse
	records *records // the service's log store
	dir     string   // on a real disk, for the snapshots of ownLog

	// These belong to one process. Raft is nil while the server is down.
	brake brake
	state *numbers
	host  *raftgroups.Host
}

func (s *server) start() error {
	b := brake{&s.fault, make(chan struct{})}
	s.brake, s.state = b, &numbers{brake: b, beforeRestore: s.beforeRestore}
	s.Stream = countingPort{s.network.Listen(s.ID), &s.dials}
	s.Logger = slog.New(countingHandler{s.ID, &s.lines, nil})
	// Only the log's syncs may wait; see simdisk.DelayLog.
	s.files.BeforeSync = func(name string, written int) {
		if filepath.Dir(name) == s.logDir() {
			b.onWrite(written)
		}
	}
	conf := raft.DefaultConfig()
	tune("", conf)
	switch s.setup {
	case newRaft:
		return s.openNewRaft(conf)
	case ownLog:
		return s.openNode(conf, raftnode.Store{Log: logStore{s.records, b}})
	case defaultLog:
		return s.openDefaultStores(conf)
	default:
		return s.openHost()
	}
}

// kill takes the port and the disk from the process, and then ends it.
func (s *server) kill() {
	s.Kill(func() {
		s.files = s.files.Clone()
		close(s.brake.killed)
	})
	s.host = nil
}

func (s *server) isVoter() bool { return s.ID != nonvoterID }

func (s *server) openNewRaft(conf *raft.Config) error {
	snapshots, err := private.OpenSnapshots(s.files, simdisk.Dir, 2)
	if err != nil {
		return err
	}
	log := logStore{s.records, s.brake}
	store := raftnode.Store{Log: log, Stable: log, Snapshots: snapshots.(raft.SnapshotStore)}
	return s.OpenRaft(conf, s.state, store, simserver.NewTransport(s.Stream, nil, s.Logger), voters)
}

func (s *server) openDefaultStores(conf *raft.Config) error {
	store, err := simserver.OpenStores(s.files, s.files.Space)
	if err != nil {
		return err
	}
	rule := pacing.SnapshotRule{Threshold: shortCount, Trailing: shortCount, ShortLog: 64 << 20}
	private.SnapshotBySize(store.Snapshots, rule)
	return s.openNode(conf, store)
}

func (s *server) openNode(conf *raft.Config, store raftnode.Store) error {
	_, err := s.OpenNode(raftnode.Config{Dir: s.dir, Join: voters, Store: store, Raft: conf}, s.state)
	return err
}

// hostFiles keeps a host from choosing the size of its log's files.
type hostFiles struct{ *simdisk.Sparse }

func (hostFiles) SegmentSize() int64 { return segmentSize }

func (s *server) openHost() (err error) {
	config := raftgroups.Config{Silence: *timeout, Tune: tune}
	if s.host, err = simhost.Open(&s.Server, config, hostFiles{s.files}); err != nil {
		return err
	}
	if s.isVoter() {
		for _, group := range idleGroups {
			if _, err := s.host.Open(group, &numbers{brake: s.brake, beforeRestore: func() {}}, voters...); err != nil {
				return err
			}
		}
	}
	return simhost.OpenGroup(&s.Server, s.host, busyGroup, s.state, voters)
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
	base := s.Raft.Status().SnapshotIndex
	if stored := s.snapshots(); base > slices.Max(append(stored, 0)) {
		return fmt.Errorf("the log of %s continues the snapshot of entry %d, but its disk has those of %v", s.ID, base, stored)
	}
	return nil
}

// checkReady returns the reason why the server's readiness probe fails, or nil.
func (s *server) checkReady() error {
	var handler http.Handler = &raftadmin.Handler{Raft: s.Raft}
	if s.host != nil {
		handler = &raftadmin.HostHandler{Host: s.host}
	}
	answer := httptest.NewRecorder()
	if handler.ServeHTTP(answer, httptest.NewRequest(http.MethodGet, "/raft/ready", nil)); answer.Code != http.StatusOK {
		return fmt.Errorf("%s is not ready: %s", s.ID, strings.TrimSpace(answer.Body.String()))
	}
	return nil
}

// checkConditions returns the conditions that the server reports in any of its groups, or nil.
func (s *server) checkConditions() error {
	problems := s.Raft.Status().Problems
	if s.host != nil && s.isVoter() {
		for _, group := range idleGroups {
			problems = append(problems, s.host.Node(group).Status().Problems...)
		}
	}
	if len(problems) > 0 {
		return fmt.Errorf("%s reports %+v", s.ID, problems)
	}
	return nil
}
