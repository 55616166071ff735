package raft

import (
	"errors"
	"fmt"
	"math"
	"os"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/testkit/race"
)

// TestExploreRestore runs one Raft.Restore on three servers, and injects a fault at each step of
// the restore in turn. After the fault, each pair of servers must be able to commit a write while
// the third server is down. For that, a server may have to undo the uncommitted restore by
// installing the leader's older snapshot (see recovery_forks.go). In that case the test also injects a crash
// at each step of the installation. The simulator's safety checks run throughout, and all three
// servers must end with the same state.
//
//test:slow
func TestExploreRestore(t *testing.T) {
	for _, kind := range []string{"memory", "own state", "durable", "vault"} {
		for _, isRefused := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/refused=%t", kind, isRefused), func(t *testing.T) {
				t.Parallel()
				counts := map[string]int{}
				exploreRestore(t, restoreHistory{kind: kind, isRefused: isRefused}, counts)
				t.Logf("%d histories, %d with a switchover", counts["history"], counts["switchover"])
				if !isRefused && counts["switchover"] == 0 {
					t.Error("no history has a switchover")
				}
			})
		}
	}
}

// restoreHistory describes one run of TestExploreRestore. The restore is always called on n1.
type restoreHistory struct {
	kind      string // the kind of FSM that every server uses
	isRefused bool
	step      int    // The fault strikes after this many steps of the restore.
	fault     string // a key of restoreFaults
	absent    int    // the server that is down afterwards

	// A server that undoes the restore crashes this many steps into the undoing; 0 means no crash.
	crashAt int
}

var restoreFaults = map[string]func(s *sim){
	"n1 crashes": func(s *sim) { s.crash(s.servers[0]) },
	"n2 crashes": func(s *sim) { s.crash(s.servers[1]) },
	"all crash": func(s *sim) {
		for _, sv := range s.servers[:3] {
			s.crash(sv)
		}
	},
	"n2 or n3 takes over":          func(s *sim) { s.takeOver(true) },
	"n2 or n3 is elected, briefly": func(s *sim) { s.takeOver(false) },
}

// takeOver cuts n1 off from the other servers until one of them is the leader. If commits is set,
// the partition lasts until the new leader has also committed an entry.
func (s *sim) takeOver(commits bool) {
	for _, other := range []ServerID{"n2", "n3"} {
		s.cut[link{"n1", other}], s.cut[link{other, "n1"}] = true, true
	}
	s.tickUntil(func() bool {
		sv := s.leader()
		return sv != nil && sv.id != "n1" && (!commits || sv.node.raft.commit >= sv.node.raft.leading.termStart)
	})
	clear(s.cut)
}

// tickUntil lets the cluster run until a condition holds.
func (s *sim) tickUntil(isDone func() bool) {
	for deadline := s.now.Add(time.Minute); !isDone(); s.tick() {
		if s.now.After(deadline) {
			breakf("the servers that are up make no progress")
		}
	}
}

func exploreRestore(t *testing.T, h restoreHistory, counts map[string]int) {
	stride := 1
	if testing.Short() || race.Enabled {
		stride = 4
	}
	play := func(h restoreHistory) restoreOutcome {
		out, err := h.play(t)
		if counts["history"]++; err != nil {
			t.Fatalf("the history %+v failed: %v", h, err)
		}
		return out
	}
	h.step = math.MaxInt
	steps := play(h).steps
	for h.step = 1; h.step <= steps; h.step += stride {
		for h.fault = range restoreFaults {
			for h.absent = range 3 {
				h.crashAt = 0
				switching := play(h).switchoverSteps
				counts["switchover"] += min(switching, 1)
				for h.crashAt = 1; h.crashAt <= switching; h.crashAt += stride {
					play(h)
				}
			}
		}
	}
}

// restoreOutcome holds two counts of simulation steps. steps is the length of the restore.
// switchoverSteps is how long a server took to undo the restore by installing the leader's older
// snapshot.
type restoreOutcome struct{ steps, switchoverSteps int }

func (h restoreHistory) play(t *testing.T) (out restoreOutcome, err error) {
	defer catchBreach(&err)
	s := newCalmSim(t, h.kind)
	s.commitWrite()
	s.snapshot(s.servers[1]) // n2 gets an older snapshot, and n3 has none
	s.commitWrite()
	s.tickUntil(s.agreed)

	begin := s.steps
	s.restoreWith(s.servers[0], 10, h.isRefused, true)
	s.tickUntil(func() bool { return s.steps-begin >= h.step || len(s.calls) == 0 && (h.isRefused || s.agreed()) })
	out.steps = s.steps - begin
	if h.fault != "" {
		restoreFaults[h.fault](s)
		s.crash(s.servers[h.absent])
		s.servers[h.absent].idle = true
		for i, sv := range s.servers[:3] {
			if i != h.absent {
				s.start(sv)
			}
		}
		s.after = func(n *simNode) {
			s.afterStep(n)
			if n.raft.forks.switchover != nil || n.raft.forks.marks.from.index > 0 {
				if out.switchoverSteps++; out.switchoverSteps == h.crashAt {
					s.crashSoon(s.server(n.id))
				}
			}
		}
		s.commitWrite()
	}
	s.heal()
	return out, s.converge()
}

// crashSoon crashes a server after the current step, and starts it again.
func (s *sim) crashSoon(sv *simServer) {
	s.in(0, func() {
		s.crash(sv)
		s.restartIn(sv, time.Millisecond)
	})
}

// commitWrite lets the cluster run until a client's write has succeeded.
func (s *sim) commitWrite() {
	var call *simCall
	var next time.Time
	err := errors.New("no write yet")
	s.tickUntil(func() bool {
		if sv := s.leader(); err != nil && sv != nil && !s.waits(call) && s.now.After(next) {
			next, call = s.now.Add(10*time.Millisecond), s.write(sv, func(e error) { err = e })
		}
		return err == nil
	})
}

// newCalmSim returns a simulation of three servers without random faults. All servers use the given
// kind of FSM, and n1 is the leader.
func newCalmSim(t *testing.T, kind string) *sim {
	s := newSim(t, 1, 0)
	s.plan = simPlan{size: 3, restores: true, latency: time.Millisecond, sync: time.Millisecond, apply: time.Millisecond}
	s.loss, s.slow, s.late, s.healed, s.rpcTimeout = 0, 0, 0, true, time.Second
	s.servers = nil
	clear(s.peers)
	for i := range 3 {
		conf := s.drawConfig(nodeID(i), 3, 2)
		conf.MaxAppendEntries, conf.TrailingLogs, conf.NoSnapshotRestoreOnStart = 1, 100, kind == "own state" || kind == "vault"
		s.servers = append(s.servers, &simServer{id: nodeID(i), conf: conf, onDisk: kind == "durable", isVault: kind == "vault"})
	}
	if *simTrace {
		s.traceTo(os.Stderr)
	}
	s.boot()
	s.timeout(s.servers[0].node)
	s.tickUntil(s.agreed)
	return s
}
