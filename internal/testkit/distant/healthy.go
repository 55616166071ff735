package distant

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"maps"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/certs"
	"github.com/hashicorp/raft/internal/testkit/simdisk"
	"github.com/hashicorp/raft/internal/testkit/simnet"
	"github.com/hashicorp/raft/internal/testkit/simserver"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file takes a healthy cluster through the ordinary steps of its life, and judges it a minute
// after each.

var isVerbose = flag.Bool("distance.log", false, "prints what the servers of a healthy cluster log")

// Healthy describes a cluster in which nothing is broken.
type Healthy struct {
	RoundTrip time.Duration
	Lookup    time.Duration // what a dial takes beyond its round trip
	Timeouts  time.Duration // the factor by which the default timeouts are raised
	Sync      time.Duration // the duration of a sync
	TLS       bool
	Rate      int // the writes a second on each server, and as many reads
}

// Founders are the IDs and addresses of the first servers.
var Founders = []string{"a", "b", "c"}

const newcomer = "d"

// A Machine has what a server needs to start. Its stores outlast a restart.
type Machine struct {
	simserver.Server
	Port   *simnet.Port // the Stream
	Config *raft.Config

	Store     *SyncedStore
	Snapshots raft.SnapshotStore
	Files     *simdisk.Sparse

	node atomic.Pointer[raft.Raft] // nil while the server is down
}

// A Setup is a way to run a server.
type Setup struct {
	Open  func(*testing.T, *Machine) error
	Joins bool // a new server asks to be added
}

// NewRaft is the set-up of a service that bootstraps its servers, and adds them, by itself.
func NewRaft(connect func(*testing.T, *Machine) raft.Transport) Setup {
	return Setup{Open: func(t *testing.T, m *Machine) error {
		store := raftnode.Store{Log: m.Store, Stable: m.Store, Snapshots: m.Snapshots}
		return m.OpenRaft(m.Config, new(rafttest.MockFSM), store, connect(t, m), Founders)
	}}
}

// life is one run of a history.
type life struct {
	Healthy
	t        *testing.T
	setup    Setup
	network  *simnet.Network
	machines []*Machine
	judged   atomic.Pointer[findings] // nil unless the cluster is being judged
}

// Check founds a cluster, adds a server, transfers the leadership, and restarts all servers in turn.
func (h Healthy) Check(t *testing.T, setup Setup) {
	h.run(t, setup, func(l *life) {
		go l.load()
		l.found()
		l.judge("the founding")
		l.add()
		l.judge("the addition")
		l.transfer()
		l.judge("the transfer")
		l.restartAll()
		l.judge("the restarts")
	})
}

// run plays a history in virtual time, on machines that are not started yet.
func (h Healthy) run(t *testing.T, setup Setup, history func(*life)) {
	Place{RoundTrip: h.RoundTrip}.Run(t, func(t *testing.T, network *simnet.Network) {
		l := &life{Healthy: h, t: t, setup: setup, network: network}
		network.SetLookup(h.Lookup)
		network.OnDial(l.noteDial)
		authority, err := certs.NewAuthority("cluster")
		l.must(err)
		for _, id := range append(slices.Clone(Founders), newcomer) {
			m := l.newMachine(id, authority)
			l.machines = append(l.machines, m)
			defer l.stop(m)
		}
		history(l)
	})
}

func (l *life) must(err error) {
	l.t.Helper()
	if err != nil {
		l.t.Fatal(err)
	}
}

func (l *life) newMachine(id string, authority *certs.Authority) *Machine {
	m := &Machine{
		ID: id, Logger: slog.New(slog.NewTextHandler(l, nil)).With("on", id),
		Config: raft.DefaultConfig(),
		Store:  &SyncedStore{raft.NewInmemStore(), l.Sync}, Snapshots: raft.NewInmemSnapshotStore(), Files: simdisk.NewSparse(1 << 40),
	}
	syncLog := simdisk.DelayLog(m.Store.sync)
	m.Files.BeforeSync = func(name string, _ int) { _ = syncLog(name) } // never fails
	m.Config.HeartbeatTimeout *= l.Timeouts
	m.Config.ElectionTimeout *= l.Timeouts
	m.Config.LeaderLeaseTimeout *= l.Timeouts
	if l.TLS {
		issued, err := authority.Issue(id)
		l.must(err)
		config := &tls.Config{
			Certificates: []tls.Certificate{issued}, RootCAs: certs.Pool(authority),
			CurvePreferences: []tls.CurveID{tls.X25519}, // the cheapest
		}
		m.TLS = &raft.TransportTLS{Config: func() (*tls.Config, error) { return config, nil }}
	}
	return m
}

func (l *life) start(m *Machine) {
	m.Port = l.network.Listen(m.ID)
	m.Stream = m.Port
	l.must(l.setup.Open(l.t, m))
	m.node.Store(m.Raft)
}

func (l *life) stop(m *Machine) {
	if m.node.Swap(nil) == nil {
		return
	}
	if err := errors.Join(m.Close(context.Background()), m.Port.Close()); err != nil {
		l.t.Errorf("stop %s: %v", m.ID, err)
	}
}

// running yields the servers that run, with their IDs.
func (l *life) running(yield func(string, *raft.Raft) bool) {
	for _, m := range l.machines {
		if r := m.node.Load(); r != nil && !yield(m.ID, r) {
			return
		}
	}
}

// leader returns the leader, and ends the test if there is none.
func (l *life) leader() (string, *raft.Raft) {
	l.t.Helper()
	for id, r := range l.running {
		if r.State() == raft.Leader {
			return id, r
		}
	}
	l.t.Fatal("there is no leader")
	return "", nil
}

// await waits until a condition holds on some server, and logs how long that has taken.
func (l *life) await(what string, holds func(id string, r *raft.Raft) bool) {
	l.t.Helper()
	for began := time.Now(); time.Since(began) < stepTime; time.Sleep(100 * ms) {
		for id, r := range l.running {
			if holds(id, r) {
				l.t.Logf("%s after %.1f s", what, time.Since(began).Seconds())
				return
			}
		}
	}
	l.t.Fatalf("waited %v in vain until %s", stepTime, what)
}

func (l *life) leadsAndWrites(_ string, r *raft.Raft) bool {
	return r.State() == raft.Leader && l.call(r, write) == nil
}

// stepTime is how long a founding, a join or an election may take.
const stepTime = time.Minute

func (l *life) found() {
	for _, m := range l.machines[:len(Founders)] {
		l.start(m)
	}
	l.await("the cluster is founded", l.leadsAndWrites)
}

func (l *life) add() {
	l.start(l.machines[len(Founders)])
	if _, leader := l.leader(); !l.setup.Joins {
		ctx, cancel := context.WithTimeout(context.Background(), stepTime)
		defer cancel()
		l.must(leader.AddServer(ctx, newcomer, newcomer))
	}
	l.await("the new server votes", func(_ string, r *raft.Raft) bool {
		return slices.Contains(r.GetConfiguration().Configuration().Servers, raft.Server{Suffrage: raft.Voter, ID: newcomer, Address: newcomer})
	})
}

// transfer moves the leadership. The call may time out while the target dials the other voters,
// because a transfer holds writes for one ElectionTimeout at most. An election must still follow.
func (l *life) transfer() {
	_, leader := l.leader()
	term := leader.CurrentTerm()
	if err := leader.LeadershipTransfer().Error(); l.Lookup == 0 {
		l.must(err)
	}
	l.await("the next leader writes", func(id string, r *raft.Raft) bool { return r.CurrentTerm() > term && l.leadsAndWrites(id, r) })
}

func (l *life) restartAll() {
	for _, m := range l.machines {
		l.stop(m)
		l.await("a leader writes without "+m.ID, l.leadsAndWrites)
		l.start(m)
		l.await(m.ID+" is back", func(id string, r *raft.Raft) bool { return id == m.ID && l.call(r, read) == nil })
	}
}

// A kind is what a client asks for.
type kind string

const write, read kind = "write", "read"

func (l *life) call(r *raft.Raft, k kind) (err error) {
	ctx, cancel := context.WithTimeout(l.t.Context(), 5*time.Second*l.Timeouts)
	defer cancel()
	if k == write {
		_, _, err = r.Propose(ctx, []byte("command"))
	} else {
		_, err = r.ReadIndex(ctx)
	}
	return err
}

// load makes calls on all servers until the test ends, whatever the earlier calls wait for.
func (l *life) load() {
	for l.Rate > 0 && l.t.Context().Err() == nil {
		for _, m := range l.machines {
			for _, k := range []kind{write, read} {
				// The odd microseconds keep the calls out of step with the servers' timers.
				time.Sleep(time.Second/time.Duration(2*len(l.machines)*l.Rate) + 137*time.Microsecond)
				if r := m.node.Load(); r != nil {
					go l.measure(m.ID, r, k)
				}
			}
		}
	}
}

// warmUp has each server open the connections that calls need if they overlap, with each other or
// with a follower's check of the way to its leader.
func (l *life) warmUp() {
	for range 20 {
		for id, r := range l.running {
			go l.measure(id, r, write)
			go l.measure(id, r, read)
		}
		time.Sleep(l.RoundTrip / 2)
	}
}

// callEach makes a write and a read on each server, one call at a time.
func (l *life) callEach() {
	for id, r := range l.running {
		l.measure(id, r, write)
		l.measure(id, r, read)
	}
}

// findings is what has happened while the cluster was being judged.
type findings struct {
	mu     sync.Mutex
	took   map[client][]time.Duration
	faults map[string]int
}

type client struct {
	server string
	kind   kind
}

// note counts a fault, unless f is nil.
func (f *findings) note(format string, args ...any) {
	if f != nil {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.faults[fmt.Sprintf(format, args...)]++
	}
}

func (l *life) measure(id string, r *raft.Raft, k kind) {
	began := time.Now()
	err := l.call(r, k)
	if f := l.judged.Load(); err != nil {
		f.note("a %s on %s fails: %v", k, id, err)
	} else if f != nil {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.took[client{id, k}] = append(f.took[client{id, k}], time.Since(began))
	}
}

func (l *life) noteDial(from, to string) {
	if f := l.judged.Load(); f != nil && !bytes.Contains(debug.Stack(), []byte("attest.(*Probes)")) {
		f.note("%s dials %s", from, to)
	}
}

// Write takes a line of a server's log.
func (l *life) Write(line []byte) (int, error) {
	if _, text, _ := bytes.Cut(bytes.TrimSpace(line), []byte("level=")); !bytes.HasPrefix(text, []byte("INFO")) {
		l.judged.Load().note("a server logs %s", text)
	}
	if *isVerbose {
		fmt.Printf("%s", line)
	}
	return len(line), nil
}

// judge waits for a minute, and then watches the cluster for at least half a minute.
func (l *life) judge(step string) {
	minute := time.After(time.Minute)
	time.Sleep(20 * time.Second)
	l.warmUp()
	<-minute

	f := &findings{took: map[client][]time.Duration{}, faults: map[string]int{}}
	leader, node := l.leader()
	term := node.CurrentTerm()
	l.judged.Store(f)
	for range 3 {
		time.Sleep(10 * time.Second)
		if l.Rate == 0 {
			l.callEach()
		}
		for id, r := range l.running {
			for _, p := range r.Status().Problems {
				f.note("%s reports the condition %s of %s", id, p.Condition, p.Server)
			}
		}
	}
	l.judged.Store(nil)
	if node.State() != raft.Leader || node.CurrentTerm() != term {
		f.note("the leader has not stayed")
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	for _, fault := range slices.Sorted(maps.Keys(f.faults)) {
		l.t.Errorf("after %s, with the leader %s: %s (%d times)", step, leader, fault, f.faults[fault])
	}
	for c, took := range f.took {
		necessary := 2 * l.RoundTrip
		if c.server == leader {
			necessary = l.RoundTrip
		}
		slices.Sort(took)
		if median, limit := took[len(took)/2], 2*necessary+10*ms; median > limit {
			l.t.Errorf("after %s, with the leader %s: the median %s on %s takes %v, want at most %v", step, leader, c.kind, c.server, median, limit)
		}
	}
}
