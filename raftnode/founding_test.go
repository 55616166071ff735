package raftnode_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/testing/rafttest"
)

var runs = need.SizeFlag("founding.runs", 5, 15, "how many clusters are founded under faults")

// world holds the state of one test run in a synctest bubble: the servers, and the writes that the
// servers have acknowledged.
type world struct {
	t       *testing.T
	rng     *rand.Rand
	net     *rafttest.Network
	servers []*server
	dying   sync.WaitGroup // waits for the shutdown of the servers that have crashed

	compacts bool // the servers compact their logs often, so a lagging server needs a snapshot
	log      lockedBuffer

	mu        sync.Mutex
	committed map[uint64]string // commands by index
	acked     []string
}

type lockedBuffer struct {
	mu sync.Mutex
	bytes.Buffer
}

func (b *lockedBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.Buffer.Write(p)
}

// server is one machine of the test: a raftnode.Node while it is up, and a disk that survives
// crashes.
type server struct {
	*world
	addr  raft.ServerAddress
	id    string // empty lets raftnode generate the ID
	disk  *rafttest.Disk
	trans raft.Transport
	fsm   *journal
	node  *raftnode.Node // nil while the server is down
}

// journal is a state machine that fails the test if two servers apply different commands at the
// same index, even across restarts.
type journal struct {
	rafttest.MockFSM
	world *world
}

func (j *journal) Apply(l *raft.Log) any {
	j.world.commit(l.Index, string(l.Data))
	return j.MockFSM.Apply(l)
}

func (w *world) commit(index uint64, command string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if other, ok := w.committed[index]; ok && other != command {
		w.t.Errorf("two clusters were founded: entry %d was applied both as %q and as %q", index, other, command)
	}
	w.committed[index] = command
}

func newWorld(t *testing.T, seed uint64, size int) *world {
	w := &world{t: t, rng: rand.New(rand.NewPCG(seed, 0)), net: rafttest.NewNetwork(seed), committed: map[uint64]string{}}
	w.compacts = seed%3 == 0
	for i := range size {
		s := &server{world: w, addr: raft.ServerAddress(fmt.Sprintf("addr-%d", i+1))}
		if seed%2 == 0 {
			s.id = fmt.Sprintf("n%d", i+1)
		}
		w.servers = append(w.servers, s)
		s.wipe()
	}
	return w
}

func (s *server) wipe() { s.disk = rafttest.NewMemDisk(s.rng.Uint64()) }

func (s *server) start() {
	var list []string
	for _, other := range s.servers {
		list = append(list, string(other.addr))
	}
	s.trans, s.fsm = s.net.Join(s.addr), &journal{world: s.world}
	conf := raft.DefaultConfig()
	if s.compacts {
		conf.SnapshotInterval, conf.SnapshotThreshold, conf.TrailingLogs = time.Second, 10, 5
	}
	node, err := raftnode.Open(raftnode.Config{
		ID: s.id, Join: list, Transport: s.trans, Raft: conf,
		Store:  raftnode.Store{Log: s.disk.LogStore(), Stable: s.disk.StableStore(), Snapshots: s.disk.SnapshotStore()},
		Logger: slog.New(slog.NewTextHandler(&s.log, nil)).With("server", string(s.addr)),
	}, s.fsm)
	if err != nil {
		s.t.Fatalf("%s does not start: %v", s.addr, err)
	}
	s.node = node
}

// crash takes a server down without warning, if it is up.
func (s *server) crash() {
	if s.node == nil {
		return
	}
	fmt.Fprintf(&s.log, "time=%s %s crashes\n", time.Now().Format("2006-01-02T15:04:05.000Z"), s.addr)
	_ = s.trans.(raft.WithClose).Close()
	s.disk.Crash()
	future := s.node.Raft.Shutdown()
	s.dying.Go(func() { _ = future.Error() })
	s.node = nil
}

// end shuts all servers down.
func (w *world) end() {
	for _, s := range w.servers {
		s.crash()
	}
	w.dying.Wait()
	time.Sleep(time.Minute) // let the requests that were sent to the crashed servers time out
	if w.t.Failed() {
		w.t.Logf("%s", w.log.Bytes())
	}
}

// propose proposes a command on server s, and reports whether the command was acknowledged in time.
func (w *world) propose(s *server, command string, within time.Duration) bool {
	ctx, cancel := context.WithTimeout(w.t.Context(), within)
	defer cancel()
	_, index, err := s.node.Propose(ctx, []byte(command))
	if err != nil {
		return false
	}
	w.commit(index, command)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.acked = append(w.acked, command)
	return true
}

// Servers that know only each other's addresses form exactly one cluster, and lose no acknowledged
// write. The test starts them in random order, crashes them at random moments, and wipes the disks
// of a minority.
func TestFounding(t *testing.T) {
	for seed := range uint64(runs()) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t, seed, []int{3, 3, 3, 5}[seed%4])
				defer w.end()
				w.injectFaults()
				w.check()
			})
		})
	}
}

// Once a cluster has been formed, it accepts writes whenever a majority of its voters is running
// with intact disks. That holds even if the server that formed the cluster is down, and one of the
// running voters has not received any entry yet.
func TestFoundedMajority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1, 3)
		defer w.end()
		first, second, third := w.servers[0], w.servers[1], w.servers[2]
		for _, s := range w.servers {
			s.start()
		}
		for first.node.LastIndex() == 0 {
			time.Sleep(time.Millisecond)
		}
		w.net.Isolate(third.addr)
		if !w.propose(first, "a", time.Minute) || third.node.LastIndex() > 0 {
			t.Fatal("the setup has failed: the cluster was not founded, or the isolated server has received entries")
		}
		w.expectWritesWith(second, third)
		w.expectWritesWith(first, third)
		w.expectWritesWith(first, second)
	})
}

// When Shutdown of a leader returns, another server is already the leader.
func TestShutdownHandsOver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1, 3)
		defer w.end()
		for _, s := range w.servers {
			s.start()
		}
		for range 3 {
			if !w.propose(w.servers[0], "a", time.Minute) {
				t.Fatal("no write was acknowledged within a minute")
			}
			leads := func(s *server) bool { return s.node.State() == raft.Leader }
			leader := w.servers[slices.IndexFunc(w.servers, leads)]
			if err := leader.node.Shutdown(t.Context()); err != nil {
				t.Error(err)
			}
			if !slices.ContainsFunc(w.servers, leads) {
				t.Error("there is no leader when Shutdown returns")
			}
			leader.start()
		}
	})
}

// expectWritesWith crashes all servers, restarts two of them, and checks that they acknowledge a
// write within five seconds.
func (w *world) expectWritesWith(two ...*server) {
	for _, s := range w.servers {
		s.crash()
	}
	w.net.Heal()
	time.Sleep(time.Second)
	for _, s := range two {
		s.start()
	}
	if !w.propose(two[0], fmt.Sprint("by ", two[0].addr, two[1].addr), 5*time.Second) {
		w.t.Errorf("%s and %s do not acknowledge a write", two[0].addr, two[1].addr)
	}
}

// injectFaults starts the servers, and then crashes, isolates and wipes them at random while
// clients write.
func (w *world) injectFaults() {
	between := func(lo, hi time.Duration) time.Duration { return lo + time.Duration(w.rng.Int64N(int64(hi-lo))) }
	w.net.SetLatency(0, between(1, 30*time.Millisecond))
	w.net.SetLoss(float64(w.rng.IntN(3)) / 100)
	w.net.SetDuplication(float64(w.rng.IntN(5)) / 100)
	for _, i := range w.rng.Perm(len(w.servers)) {
		time.Sleep(between(0, time.Second))
		w.servers[i].start()
	}
	var wipes []time.Time // the times at which a disk is wiped; a majority keeps its disks
	for range len(w.servers) / 2 {
		wipes = append(wipes, time.Now().Add(between(0, []time.Duration{time.Second, 5 * time.Second, 20 * time.Second}[w.rng.IntN(3)])))
	}
	pace := between(200*time.Millisecond, 4*time.Second)
	var clients sync.WaitGroup
	for n, end := 0, time.Now().Add(30*time.Second); time.Now().Before(end); n++ {
		for i := range 3 {
			if s := w.servers[w.rng.IntN(len(w.servers))]; s.node != nil {
				node := *s
				clients.Go(func() { w.propose(&node, fmt.Sprintf("%d.%d", n, i), 3*time.Second) })
			}
		}
		time.Sleep(between(0, pace))
		victim := w.servers[w.rng.IntN(len(w.servers))]
		switch {
		case len(wipes) > 0 && time.Now().After(wipes[0]):
			wipes = wipes[1:]
			victim.crash()
			victim.wipe()
			fmt.Fprintf(&w.log, "%s has lost its disk\n", victim.addr)
		case w.rng.IntN(4) == 0:
			w.net.Isolate(victim.addr)
		case w.rng.IntN(2) == 0:
			victim.crash()
		}
		if w.rng.IntN(2) == 0 {
			time.Sleep(between(0, pace))
		}
		for _, s := range w.servers {
			if s.node == nil && w.rng.IntN(3) > 0 {
				s.start()
			}
		}
		if w.rng.IntN(2) == 0 {
			w.net.Heal()
		}
	}
	clients.Wait()
}

// check starts all servers, and checks that they have the same state and have applied every
// acknowledged write exactly once.
func (w *world) check() {
	w.net.Heal()
	for _, s := range w.servers {
		if s.node == nil {
			s.start()
		}
	}
	for _, s := range w.servers {
		deadline := time.Now().Add(time.Minute)
		// Each try has its own command, because a failed one may still be applied.
		for try := 0; !w.propose(s, fmt.Sprint(s.addr, " at last, try ", try), time.Until(deadline)); try++ {
			if !time.Now().Before(deadline) {
				w.t.Fatalf("%s does not acknowledge a write within a minute", s.addr)
			}
			time.Sleep(time.Millisecond)
		}
	}
	index, err := w.servers[0].node.ReadIndex(w.t.Context())
	if err != nil {
		w.t.Fatal(err)
	}
	for _, s := range w.servers {
		if err := s.node.WaitApplied(w.t.Context(), index); err != nil {
			w.t.Fatal(err)
		}
		applied := map[string]int{}
		for _, command := range s.fsm.Logs() {
			applied[string(command)]++
		}
		for _, command := range w.acked {
			if applied[command] != 1 {
				w.t.Errorf("%s has applied the acknowledged command %q %d times, want once", s.addr, command, applied[command])
			}
		}
		if !slices.EqualFunc(s.fsm.Logs(), w.servers[0].fsm.Logs(), bytes.Equal) {
			w.t.Errorf("%s and %s have applied different commands", s.addr, w.servers[0].addr)
		}
	}
	w.t.Logf("%d writes acknowledged", len(w.acked))
}
