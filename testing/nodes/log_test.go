package nodes

import (
	"errors"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file tests that nodes log enough to explain a problem, without flooding the log.

// logbook keeps the lines that a node logs, as text.
type logbook struct {
	mu    sync.Mutex
	lines []string
}

func (l *logbook) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines = append(l.lines, string(line))
	return len(line), nil
}

// take returns the lines since the last call.
func (l *logbook) take() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	defer func() { l.lines = nil }()
	return l.lines
}

// logbooks holds the logbook of each server of a cluster.
type logbooks map[raft.ServerID]*logbook

// keep configures a node to write its log messages of all levels to its logbook.
func (l logbooks) keep(conf *raft.Config) {
	l[conf.LocalID] = new(logbook)
	conf.Logger = hclog.New(&hclog.LoggerOptions{Output: l[conf.LocalID], Level: hclog.Debug})
}

func count(lines []string, pattern string) (n int) {
	for _, line := range lines {
		if regexp.MustCompile(pattern).MatchString(line) {
			n++
		}
	}
	return n
}

// fullStore is a snapshot store that may be out of space.
type fullStore struct {
	raft.SnapshotStore
	mu   sync.Mutex
	full bool
}

func (s *fullStore) set(full bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.full = full
}

func (s *fullStore) Create(v raft.SnapshotVersion, index, term uint64, c raft.Configuration, ci uint64, t raft.Transport) (raft.SnapshotSink, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.full {
		return nil, syscall.ENOSPC
	}
	return s.SnapshotStore.Create(v, index, term, c, ci, t)
}

// A server logs a lasting problem when the problem begins, once a minute while it lasts, and when
// it ends. The other servers log only a few lines, at the beginning and at the end.
func TestNodeLogsLastingProblems(t *testing.T) {
	need.Slow(t)
	refuseSnapshots := func(m rafttest.Message) error {
		if _, ok := m.Request.(*raft.InstallSnapshotRequest); ok {
			return errors.New("no way for snapshots")
		}
		return nil
	}
	for _, tt := range []struct {
		name         string
		begin        func(c *cluster, lead, follower *node) (troubled *node)
		during, over string
		end          func(c *cluster, troubled, follower *node)
	}{
		{"a server is down", func(c *cluster, lead, follower *node) *node {
			follower.stop()
			return lead
		}, `\[ERROR\] failed to heartbeat to: peer=addr-n`, `\[INFO\]  heartbeats are answered again: peer=addr-n`,
			func(c *cluster, _, follower *node) { follower.start() }},

		{"a server can't be sent a snapshot", func(c *cluster, lead, follower *node) *node {
			c.lag(lead, follower)
			c.net.Intercept(refuseSnapshots)
			follower.start()
			return lead
		}, `\[ERROR\] failed to send snapshot to: peer=n`, `\[INFO\]  replicating again: peer=n`,
			func(c *cluster, _, _ *node) { c.net.Intercept(nil) }},

		{"a server has no room for a snapshot", func(c *cluster, lead, follower *node) *node {
			c.lag(lead, follower)
			follower.snaps.(*fullStore).set(true)
			follower.start()
			return follower
		}, `\[ERROR\] failed to copy snapshot: .* error=.*no space left`, `\[INFO\]  snapshots can be received again`,
			func(c *cluster, _, follower *node) { follower.snaps.(*fullStore).set(false) }},

		{"the disk hangs", func(c *cluster, lead, follower *node) *node {
			follower.disk.gate.Hold()
			return follower
		}, `\[ERROR\] a write to the stores hangs`, `\[INFO\]  the write to the stores has ended`,
			func(c *cluster, _, follower *node) { follower.disk.gate.Release() }},

		{"the disk is full", func(c *cluster, lead, follower *node) *node {
			follower.disk.fail(syscall.ENOSPC)
			return follower
		}, `\[ERROR\] failed to append to logs, .* error=.*no space left`, `\[INFO\]  the log store works again`,
			func(c *cluster, _, follower *node) { follower.disk.fail(nil) }},

		{"snapshots can't be stored", func(c *cluster, lead, follower *node) *node {
			lead.snaps.(*fullStore).set(true)
			return lead
		}, `\[ERROR\] failed to take snapshot: error=.*no space left`, `\[INFO\]  snapshots can be taken again`,
			func(c *cluster, lead, _ *node) { lead.snaps.(*fullStore).set(false) }},

		{"the FSM hangs", func(c *cluster, lead, follower *node) *node {
			follower.fsm.apply.Hold()
			return follower
		}, `\[ERROR\] the FSM hangs`, `\[INFO\]  the FSM goes on`,
			func(c *cluster, _, follower *node) { follower.fsm.apply.Release() }},

		{"the FSM does not restore", func(c *cluster, lead, follower *node) *node {
			c.lag(lead, follower)
			follower.fsm.failing.Store(true)
			follower.start()
			return follower
		}, `\[ERROR\] failed to restore snapshot, `, `\[INFO\]  the FSM has restored a snapshot`,
			func(c *cluster, _, follower *node) { follower.fsm.failing.Store(false) }},

		{"a server is alone", func(c *cluster, lead, follower *node) *node {
			for _, n := range c.others(follower) {
				n.stop()
			}
			return follower
		}, `\[WARN\]  Election timeout reached`, `\[INFO\]  the election is over`,
			func(c *cluster, troubled, _ *node) {
				for _, n := range c.nodes {
					if n != troubled {
						n.start()
					}
				}
			}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			logs := logbooks{}
			config := func(conf *raft.Config) {
				trailing(0)(conf)
				conf.SnapshotInterval = 10 * time.Second
				logs.keep(conf)
			}
			prepare := func(n *node) { n.snaps = &fullStore{SnapshotStore: n.snaps} }
			bubble(t, options{config: config, prepare: prepare}, func(t *testing.T, c *cluster) {
				lead, followers := c.split()
				troubled := tt.begin(c, lead, followers[0])
				write := func(d time.Duration) {
					for start := time.Now(); time.Since(start) < d; time.Sleep(500 * time.Millisecond) {
						for _, n := range c.running() {
							if n.State() == raft.Leader {
								n.Apply([]byte("x"), 0)
								if tt.name == "snapshots can't be stored" {
									n.Snapshot()
								}
							}
						}
					}
				}
				write(3 * time.Minute)
				total, kinds := 0, map[string]int{}
				for id, log := range logs {
					lines := log.take()
					total += len(lines)
					for _, line := range lines {
						text, _, _ := strings.Cut(line[25:], ": ")
						kinds[text]++
					}
					if n := count(lines, tt.during); id == troubled.id && (n < 2 || n > 4) {
						t.Errorf("%d lines in three minutes report the problem, want 2 to 4:\n%s", n, strings.Join(lines[:min(len(lines), 50)], ""))
					} else if id != troubled.id && n > 0 {
						t.Errorf("%d lines report the problem on %s, which does not have it", n, id)
					}
				}
				if total > 100 {
					t.Errorf("%d lines in three minutes: %v", total, kinds)
				}
				tt.end(c, troubled, followers[0])
				write(20 * time.Second)
				if lines := logs[troubled.id].take(); count(lines, tt.over+".* lasted=(2m[45]|3m)") != 1 || count(lines, tt.during) > 1 {
					t.Errorf("want one line that reports the end of the problem, got:\n%s", strings.Join(lines, ""))
				}
			})
		})
	}
}

// A service takes its LocalID from the host name, which has changed.
func TestServerWithAnotherIDLogsBothIDs(t *testing.T) {
	logs := logbooks{}
	bubble(t, options{size: 1, config: logs.keep}, func(t *testing.T, c *cluster) {
		n := c.leader()
		for _, hasSnapshot := range []bool{false, true} {
			if n.conf.LocalID = n.id; hasSnapshot {
				n.restart()
				c.must(c.leader().Snapshot())
			}
			n.conf.LocalID = "renamed"
			n.restart()
			time.Sleep(time.Minute)
			if lines := logs[n.id].take(); count(lines, `WARN.*local-id=renamed .*ID:n1 `) != 1 {
				t.Errorf("the server has logged %q", lines)
			}
		}
	})
}

// The server has the address of a member that nobody has removed, and asks the others in turn.
func TestServerThatIsNotAdmittedLogsOnceAMinute(t *testing.T) {
	need.Slow(t)
	logs := logbooks{}
	bubble(t, options{config: logs.keep, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		_, followers := c.split()
		followers[0].stop()
		n := c.add()
		n.addr = followers[0].addr
		n.joinCluster(c.nodes[:3]...)
		time.Sleep(time.Minute)
		if lines := logs[n.id].take(); count(lines, "waits for the leader to admit") == 0 {
			t.Errorf("the server has logged %q", lines)
		}
		time.Sleep(5 * time.Minute)
		if lines := logs[n.id].take(); len(lines) > 5 {
			t.Errorf("%d lines in five minutes, such as %q", len(lines), lines[0])
		}
	})
}

// The leader's first requests arrive before the answer that admits the server.
func TestJoiningServerCausesNoError(t *testing.T) {
	logs := logbooks{}
	bubble(t, options{config: logs.keep, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead := c.leader()
		c.converge()
		logs[lead.id].take()
		n := c.add()
		n.joinCluster(c.nodes...)
		c.awaitSuffrage(n, "Voter")
		if lines := logs[lead.id].take(); count(lines, "ERROR") > 0 {
			t.Errorf("the leader has logged %q", lines)
		}
	})
}

// While the successor stores its vote, it answers the old leader with its new term. That is the
// expected end of a transfer, and no error.
func TestSuccessfulTransferLogsNoError(t *testing.T) {
	logs := logbooks{}
	bubble(t, options{config: logs.keep, sync: 200 * time.Millisecond}, func(t *testing.T, c *cluster) {
		var lines []string
		for range 10 {
			lead := c.leader()
			time.Sleep(5 * time.Second)
			logs[lead.id].take()
			c.must(lead.LeadershipTransfer())
			lines = append(lines, logs[lead.id].take()...)
		}
		if count(lines, `\[INFO\].*peer has newer term`) == 0 || count(lines, `\[ERROR\]`) > 0 {
			t.Errorf("the old leaders logged:\n%s", strings.Join(lines, ""))
		}
	})
}
