package fleet

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftadmin"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file runs a fleet in virtual time.

const deadAfter = time.Minute

// openHost starts a host whose disk is full or low as the machine says. Only with
// fulldisks_test.go does that have an effect.
var openHost = func(c raftgroups.Config, m *machine) (*raftgroups.Host, error) { return raftgroups.Open(c) }

// needSlow marks a test that a quick run leaves out, likewise only with that file.
var needSlow = func(testing.TB) {}

type machine struct {
	id                  raft.ServerID
	address, zone, dir  string
	last                atomic.Pointer[Fleet[tally]] // The last run on this disk.
	isUp, isFull, isLow atomic.Bool
}

func (m *machine) fleet() *Fleet[tally] { return m.last.Load() }

type world struct {
	*testing.T
	network
	history
	shards    []string
	directory string
	changes   chan raft.ServerID // The parties of changes of the members, if a receiver waits.

	furtherSeeds []string // The hosts that start next get these seeds too.

	mu    sync.Mutex
	all   []*machine
	story []string
}

// inEmptyWorld starts hosts in three zones, and founds nothing.
func inEmptyWorld(t *testing.T, hosts, shards int, test func(*world)) {
	t.Parallel()
	rafttest.Synctest(t, func(t *testing.T) {
		w := &world{T: t, shards: make([]string, shards), changes: make(chan raft.ServerID)}
		defer func() {
			if t.Failed() {
				w.dump()
			}
			w.kill(w.machines()...)
			time.Sleep(2 * time.Minute) // Dials and calls run out.
		}()
		first := w.add("").fleet()
		w.shards, w.directory = first.shards, first.directoryGroup
		for range hosts - 1 {
			w.add("")
		}
		test(w)
	})
}

// inWorld runs a test on a fleet that is at rest, and has a write in each shard.
func inWorld(t *testing.T, hosts, shards int, test func(*world)) {
	inEmptyWorld(t, hosts, shards, func(w *world) {
		w.must(w.seed().Init(w.within(5 * time.Minute)))
		w.settle()
		w.writeEverywhere()
		test(w)
	})
}

func (w *world) must(err error) {
	if w.Helper(); err != nil {
		w.Fatal(err)
	}
}

func (w *world) mustFail(err error, text string) {
	if w.Helper(); err == nil || !strings.Contains(err.Error(), text) {
		w.Fatalf("got %v, want an error with %q", err, text)
	}
}

func (w *world) within(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	w.Cleanup(cancel)
	return ctx
}

// await repeats try until it succeeds.
func (w *world) await(try func() error) {
	w.Helper()
	for began := time.Now(); ; time.Sleep(2 * time.Second) {
		if err := try(); err == nil {
			return
		} else if time.Since(began) > 6*time.Minute {
			w.Fatal(err)
		}
	}
}

func (w *world) note(event string, details ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.story = append(w.story, fmt.Sprintf("%s %s: %v", time.Now().UTC().Format("15:04:05.0"), event, details))
}

func (w *world) count(event string) (n int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return strings.Count(strings.Join(w.story, ""), " "+event+": ")
}

func (w *world) machines() []*machine {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.all)
}

func (w *world) running() []*machine {
	return slices.DeleteFunc(w.machines(), func(m *machine) bool { return !m.isUp.Load() })
}

// seed returns the first seed, or nil while that is down.
func (w *world) seed() *Fleet[tally] {
	for _, m := range w.running() {
		if m.address == "at-h1" {
			return m.fleet()
		}
	}
	return nil
}

// add starts a new host. Its address has no port, so raftctl recover dials nothing.
func (w *world) add(address string) *machine {
	n := w.count("add") + 1
	m := &machine{id: raft.ServerID(fmt.Sprint("h", n)), address: address, zone: fmt.Sprint("z", n%3), dir: w.TempDir()}
	if address == "" {
		m.address = "at-" + string(m.id)
	}
	w.note("add", m.id, m.address)
	w.mu.Lock()
	w.all = append(w.all, m)
	w.mu.Unlock()
	w.start(m)
	return m
}

func (w *world) config(m *machine) Config {
	return Config{
		Zone: m.zone, Endpoint: "http://" + string(m.id), Shards: len(w.shards), DeadAfter: deadAfter,
		Seeds: append([]string{"at-h1", "at-h2", "at-h3"}, w.furtherSeeds...),
		Host: raftgroups.Config{
			ID: string(m.id), Dir: m.dir, Stream: w.listen(m.address), Logger: slog.New(witness{w, m, ""}),
			Tune: func(_ string, c *raft.Config) { c.SnapshotThreshold, c.TrailingLogs = 16, 4 },
		},
	}
}

func (w *world) start(machines ...*machine) {
	for _, m := range machines {
		if !m.isUp.Load() {
			w.note("start", m.id)
			m.isFull.Store(false)
			w.Reconnect(m.address)
			f, err := open(w.config(m), tallies, func(c raftgroups.Config) (*raftgroups.Host, error) { return openHost(c, m) })
			w.must(err)
			m.last.Store(f)
			m.isUp.Store(true)
		}
	}
}

// kill silences hosts, so that they hand nothing over. Their files stay whole.
func (w *world) kill(machines ...*machine) {
	for _, m := range machines {
		if m.isUp.Swap(false) {
			w.note("kill", m.id)
			w.Isolate(m.address)
			_ = m.fleet().Host.Close(w.within(0)) // The handovers fail.
		}
	}
}

func (w *world) wipe(machines ...*machine) {
	w.kill(machines...)
	for _, m := range machines {
		w.note("wipe", m.id)
		m.last.Store(nil)
		w.must(os.RemoveAll(m.dir))
	}
}

// scrap takes a host away for good.
func (w *world) scrap(m *machine) {
	w.wipe(m)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.all = slices.DeleteFunc(w.all, func(other *machine) bool { return other == m })
}

// copiesOf returns a group's replicas that have a log, also on hosts that are down.
func (w *world) copiesOf(group string) (all []raft.Status) {
	for _, m := range w.machines() {
		if f := m.fleet(); f != nil {
			if s := f.replicas.get(group).status(); s.LastIndex > 0 {
				all = append(all, s)
			}
		}
	}
	return all
}

// holders splits the running hosts into those that store a group and the others.
func (w *world) holders(group string) (with, without []*machine) {
	for _, m := range w.running() {
		if slices.Contains(m.fleet().Host.Groups(), group) {
			with = append(with, m)
		} else {
			without = append(without, m)
		}
	}
	return with, without
}

func (w *world) onLeader(group string, do func(*raftnode.Node) error) error {
	for _, m := range w.running() {
		if n := m.fleet().Host.Node(group); n != nil && n.State() == raft.Leader {
			return do(n)
		}
	}
	return errNoLeader
}

func (w *world) backUp(group string) ([]byte, error) {
	var archive bytes.Buffer
	err := w.onLeader(group, func(n *raftnode.Node) error { return n.Backup(w.within(10*time.Second), &archive) })
	return archive.Bytes(), err
}

func (w *world) restore(group string, archive []byte) error {
	return w.onLeader(group, func(n *raftnode.Node) error {
		return n.RestoreBackup(w.within(10*time.Second), bytes.NewReader(archive))
	})
}

// recoverFrom runs raftctl recover on stopped hosts.
func (w *world) recoverFrom(args ...string) error {
	if exit := raftadmin.Main(append([]string{"recover", "-yes"}, args...)); exit != 0 {
		return fmt.Errorf("raftctl recover has exited with %d", exit)
	}
	return nil
}

func (w *world) dump() {
	w.mu.Lock()
	w.Log("\n" + strings.Join(w.story, "\n"))
	w.mu.Unlock()
	troubled := map[string]bool{}
	for _, m := range w.running() {
		for group, err := range m.fleet().lastReconcile.Load().pendingByGroup {
			troubled[group] = true
			w.Logf("pending on %s: %s: %v %v", m.id, group, err, m.fleet().Host.Status().Joining)
		}
	}
	for group := range troubled {
		for _, s := range w.copiesOf(group) {
			votes := map[raft.ServerID]bool{}
			for _, m := range s.Members {
				votes[m.ID] = m.Voter
			}
			w.Logf("copy of %s on %s: %s in %v, term %d, leader %q, %d of %d committed, %v %v",
				group, s.ID, s.Role, s.Cluster, s.Term, s.Leader.ID, s.CommitIndex, s.LastIndex, votes, s.Problems)
		}
	}
}
