package sweep_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/testkit/simnet"
	"github.com/hashicorp/raft/internal/wal"
)

// This file has the workload, and says what must hold after a fault. Of three servers, only the
// first, the victim, has faults.

type step struct {
	name     string
	do       func(*run)
	restarts bool // the step stops the victim, which would make it forget a fault
}

var workload = []step{
	{"the first start", (*run).lead, false},
	{"snapshots", func(r *run) { r.compact(r.victim); r.compact(r.victim); r.compact(r.victim) }, false},
	{"a snapshot for a follower", (*run).sendSnapshot, false},
	{"a backup", func(r *run) { r.backUp() }, false},
	{"a restore", (*run).restore, false},
	{"a tight disk", (*run).tighten, false},
	{"a stop", func(r *run) { r.write(3); r.stop(r.victim) }, true},
	{"a restart", func(r *run) { r.victim.isDown = false; r.write(1); r.catchUp(r.victim) }, false},
	{"a snapshot from the leader", (*run).receiveSnapshot, true},
	{"a snapshot after that", func(r *run) { r.compact(r.victim) }, false},
}

// run is one history of a cluster, in virtual time.
type run struct {
	*testing.T
	kind     kind
	injector *injector
	servers  []*server
	victim   *server
	log      victimLog

	proposed     uint64
	acknowledged []uint64
}

// victimLog takes the victim's log lines, one at a time.
type victimLog struct {
	text              bytes.Buffer
	hasEndedSnapshots atomic.Bool // the running process has said that it takes no more snapshots
}

func (l *victimLog) Write(line []byte) (int, error) {
	if bytes.Contains(line, []byte(snapshotsEnded)) {
		l.hasEndedSnapshots.Store(true)
	}
	return l.text.Write(line)
}

const snapshotsEnded = "no more snapshots are taken until this process is started again"

// play runs the workload, and then checks that the fault has left nothing behind.
func play(t *testing.T, k kind, in *injector) {
	r := &run{T: t, kind: k, injector: in}
	network := simnet.New()
	for _, id := range addresses {
		s := &server{network: network, disk: crashtest.NewDisk()}
		s.ID, s.Logger = id, slog.New(slog.DiscardHandler)
		r.servers = append(r.servers, s)
	}
	r.victim = r.servers[0]
	r.victim.Logger = slog.New(slog.NewTextHandler(&r.log, &slog.HandlerOptions{Level: slog.LevelWarn}))
	r.victim.disk.Before = in.before
	defer func() {
		for _, s := range r.servers {
			_ = s.Close(context.Background()) // the run has its verdict
		}
		time.Sleep(time.Hour) // lets the connections time out
		if t.Failed() {
			t.Logf("the victim has logged:\n%.8000s", &r.log.text)
		}
	}()
	for i, step := range k.steps {
		if step.restarts && in.hasBegun() {
			break
		}
		in.beginStep(i)
		t.Log(step.name)
		step.do(r)
	}
	in.end()
	t.Log("the fault is over")
	r.checkDurable()
	r.checkWorks()
	r.cutPower()
	r.lead()
	r.checkStates()
}

// patience is how long an action may keep failing. It covers the longest pauses between retries.
const patience = 10 * time.Minute

// until repeats an action until it succeeds. Meanwhile it starts the servers that should run, and
// restarts the victim if R16 asks for that.
func (r *run) until(what string, action func(context.Context) error) {
	r.Helper()
	for began := time.Now(); ; time.Sleep(max(10*time.Millisecond, time.Since(began)/4)) {
		err := r.startAll()
		if err == nil {
			ctx, cancel := context.WithTimeout(r.Context(), 10*time.Second)
			err = action(ctx)
			cancel()
		}
		if err == nil {
			return
		}
		r.restartIfBroken(err)
		if time.Since(began) > patience {
			r.Fatalf("%s keeps failing: %v", what, err)
		}
	}
}

func (r *run) startAll() (err error) {
	for _, s := range r.servers {
		if s.Raft == nil && !s.isDown {
			err = errors.Join(err, r.kind.open(s))
		}
	}
	return err
}

// restartIfBroken restarts the victim if it says that it has stopped, or that it takes no more
// snapshots. Only a broken disk is a reason for either.
func (r *run) restartIfBroken(last error) {
	r.Helper()
	reason := r.victim.failure()
	if r.log.hasEndedSnapshots.Load() || strings.Contains(last.Error(), snapshotsEnded) {
		reason = snapshotsEnded
	}
	if reason == "" {
		return
	}
	if !r.injector.hasBrokenDisk() {
		r.Fatalf("the server needs a restart, although its disk is not broken: %s", reason)
	}
	r.Logf("restarting after this error: %s", reason)
	r.stop(r.victim)
	r.victim.isDown = false
	r.log.hasEndedSnapshots.Store(false)
}

// stop shuts a server down until its field isDown is cleared.
func (r *run) stop(s *server) {
	r.Helper()
	s.host = nil
	if err := s.Close(context.Background()); err != nil && !r.injector.hasBegun() {
		r.Fatalf("stopping %s: %v", s.ID, err)
	}
	if open := s.disk.OpenFiles(); open > 0 {
		r.Fatalf("%s has left %d files open", s.ID, open)
	}
	s.isDown = true
}

func (r *run) lead() {
	r.Helper()
	r.until("making the victim the leader", func(ctx context.Context) error {
		for _, s := range r.servers[1:] {
			if s.Raft != nil && s.Raft.State() == raft.Leader {
				if err := s.Raft.LeadershipTransferToServer(victimID, victimID).Error(); err != nil {
					return err
				}
			}
		}
		if _, err := r.victim.Raft.ReadIndex(ctx); err != nil {
			return err
		}
		return r.victim.Raft.VerifyLeader().Error()
	})
}

// write has count commands acknowledged, of which eight fill half a segment or more.
func (r *run) write(count int) {
	r.Helper()
	for range count {
		r.until("a write", func(ctx context.Context) error {
			r.proposed++
			command := make([]byte, 4<<10)
			binary.BigEndian.PutUint64(command, r.proposed)
			running := r.servers[slices.IndexFunc(r.servers, func(s *server) bool { return !s.isDown })]
			_, _, err := running.Raft.Propose(ctx, command)
			return err
		})
		r.acknowledged = append(r.acknowledged, r.proposed)
	}
}

// compact writes more than a segment, and lets servers take a snapshot.
func (r *run) compact(servers ...*server) {
	r.Helper()
	r.write(18)
	for _, s := range servers {
		r.catchUp(s)
		r.until("a snapshot", func(context.Context) error { return snapshot(s) })
	}
}

func snapshot(s *server) error {
	if err := s.Raft.Snapshot().Error(); !errors.Is(err, raft.ErrNothingNewToSnapshot) {
		return err
	}
	return nil
}

// catchUp waits until a server has applied all that is committed, and checks its state.
func (r *run) catchUp(s *server) {
	r.Helper()
	r.until("a read on "+s.ID, func(ctx context.Context) error {
		index, err := s.Raft.ReadIndex(ctx)
		if err != nil {
			return err
		}
		return s.Raft.WaitApplied(ctx, index)
	})
	state := s.state.list()
	for _, number := range r.acknowledged {
		if !slices.Contains(state, number) {
			r.Fatalf("%s has lost the acknowledged write %d", s.ID, number)
		}
	}
}

func (r *run) sendSnapshot() {
	follower := r.servers[2]
	r.stop(follower)
	r.compact(r.servers[:2]...)
	r.lead()
	follower.isDown = false
	r.catchUp(follower)
}

func (r *run) receiveSnapshot() {
	r.stop(r.victim)
	r.compact(r.servers[1:]...)
	r.victim.isDown = false
	r.catchUp(r.victim)
}

func (r *run) backUp() []byte {
	r.Helper()
	var backup bytes.Buffer
	r.until("a backup", func(ctx context.Context) error {
		backup.Reset()
		return r.victim.Raft.Backup(ctx, &backup)
	})
	return backup.Bytes()
}

// restore restores a new backup, which has all acknowledged writes.
func (r *run) restore() {
	backup := r.backUp()
	r.until("a restore", func(ctx context.Context) error {
		leader := slices.IndexFunc(r.servers, func(s *server) bool { return s.Raft.State() == raft.Leader })
		return r.servers[max(leader, 0)].Raft.RestoreBackup(ctx, bytes.NewReader(backup))
	})
	r.compact(r.victim)
}

// tighten makes the victim delete its older snapshot. No new snapshot makes up for a failure, unless
// the disk is broken: the server says that when it is asked for one.
func (r *run) tighten() {
	r.victim.isTight.Store(true)
	r.until("deleting the older snapshot", func(ctx context.Context) error {
		if r.injector.hasBrokenDisk() {
			if err := snapshot(r.victim); err != nil && strings.Contains(err.Error(), snapshotsEnded) {
				return err
			}
		}
		_, err := r.victim.Raft.ReadIndex(ctx)
		if names := r.list(r.kind.snapshots); len(names) != 1 {
			return fmt.Errorf("the snapshots are %v", names)
		}
		return err
	})
	r.victim.isTight.Store(false)
}

// addAndRemoveGroup gives the victim a group without other hosts for a moment.
func (r *run) addAndRemoveGroup() {
	const group = "alone"
	r.until("a group of its own", func(ctx context.Context) (err error) {
		node := r.victim.host.Node(group)
		if node == nil {
			if node, err = r.victim.host.Open(group, new(numbers), victimID); err != nil {
				return err
			}
		}
		if _, _, err := node.Propose(ctx, make([]byte, 8)); err != nil {
			return err
		}
		return errors.Join(node.Snapshot().Error(), node.Shutdown(ctx))
	})
	r.until("removing that group", func(context.Context) error { return r.victim.host.Remove(group) })
}

// list returns the names in a directory of the victim.
func (r *run) list(dir string) (names []string) {
	entries, _ := r.victim.disk.ReadDir(dir) // fails only during a shortage
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names
}

// checkWorks checks that the victim does all of its work again, and removes the files that it had
// when the fault ended.
func (r *run) checkWorks() {
	isKept := func(name string) bool {
		return filepath.Ext(name) == "" || strings.HasPrefix(name, wal.ReservePrefix) || name == "spare"+wal.TmpSuffix
	}
	old := append(slices.DeleteFunc(r.list(r.kind.log), isKept), r.list(r.kind.snapshots)...)
	r.lead()
	r.sendSnapshot()
	r.backUp()
	for round := 0; len(old) > 0; round++ {
		if round == 8 {
			r.Fatalf("these files are never removed: %v", old)
		}
		r.compact(r.victim)
		now := append(r.list(r.kind.log), r.list(r.kind.snapshots)...)
		old = slices.DeleteFunc(old, func(name string) bool { return !slices.Contains(now, name) })
	}
	r.until("a report without problems", func(context.Context) error {
		if s := r.victim.Raft.Status(); len(s.Problems) > 0 || s.StoreError != "" {
			return fmt.Errorf("the status has %+v, and the store's error is %q", s.Problems, s.StoreError)
		}
		return nil
	})
}

// checkDurable checks that the victim, if it lost power now, would start with all that it has
// applied. The other servers could hide such a loss, so a copy of the victim starts alone.
func (r *run) checkDurable() {
	r.catchUp(r.victim)
	applied := r.victim.Raft.Status().AppliedIndex
	alone := &server{network: simnet.New(), disk: r.victim.disk.Crash(crashtest.Nothing)}
	alone.ID, alone.Logger = victimID, r.victim.Logger
	defer r.stop(alone)
	if err := r.kind.open(alone); err != nil {
		r.Fatalf("the start after a power cut has failed: %v", err)
	}
	if last := alone.Raft.Status().LastIndex; last < applied {
		r.Fatalf("after a power cut the log ends at %d, but entry %d was applied", last, applied)
	}
}

// cutPower leaves each server only what it has synced.
func (r *run) cutPower() {
	for _, s := range r.servers {
		s.Stream.Close()
	}
	for _, s := range r.servers {
		synced := s.disk.Crash(crashtest.Nothing)
		r.stop(s)
		s.disk, s.isDown = synced, false
	}
}

func (r *run) checkStates() {
	r.write(1)
	for _, s := range r.servers {
		if r.catchUp(s); !slices.Equal(s.state.list(), r.victim.state.list()) {
			r.Errorf("%s has the state %v, and the victim %v", s.ID, s.state.list(), r.victim.state.list())
		}
	}
}
