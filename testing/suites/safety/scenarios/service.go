package main

import (
	"errors"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/suites/safety/scenarios/library"
	"github.com/hashicorp/raft/testing/suites/safety/words"
)

// This file has the service that a line of words runs, with the habits that its traits name.

const (
	snapshotInterval  = 10 * time.Second
	retainedSnapshots = 2
)

// service is one process of a server.
type service struct {
	*server
	library.Node // set before hasStarted

	older    func(library.Parts) (library.Server, error) // nil for the program's own library
	traits   words.History
	computer *computer
	ledger   *ledger
	faults   *faults

	port     *port
	dir      string
	database *database
	fsm      raft.FSM
	logs     raft.LogStore
	snaps    raft.SnapshotStore
	notify   chan bool

	bootstrap, recovery []raft.Server // see computer
	peers               []raft.Server // the members when the process began
	hadVoted            bool          // see words.AloneAfterVote

	// These functions are set before hasStarted.
	propose  func(command []byte) error
	verify   func() error
	shutdown func() error

	hasStarted, hasRecovered atomic.Bool
	isReady                  atomic.Bool // the leader loop lets clients in
	isDead                   atomic.Bool
	isFrozen                 atomic.Bool // a call of a store or the FSM never returns
	holdsFiles               atomic.Bool // no other process can start yet

	mu      sync.Mutex
	failure error // of the start
	pending map[*pendingCall]bool
}

type pendingCall struct {
	name  string
	since time.Time
}

// keepsState reports whether the state of a history's FSM outlasts a process.
func keepsState(h words.History) bool { return h.Has("ondisk", "live", "durable") }

func (p *player) newService(c *computer) *service {
	if !keepsState(p.History) {
		c.database = new(database)
	}
	if c.hasKeptFailed.Load() {
		p.ledger.observe(words.RestartedAfterFailed)
	}
	p.d.disks[c.id] = p.d.disks[c.id].reopen()
	s := &service{
		server: p.d.configure(c.id), traits: p.History, computer: c, ledger: p.ledger, faults: p.faults,
		port: p.d.net.listen(p.d.address(c.id)), dir: c.dir, database: c.database, notify: make(chan bool, 1),
		bootstrap: c.bootstrap, recovery: c.recovery, peers: p.listWith(c), pending: map[*pendingCall]bool{},
	}
	if c.isOlder {
		s.older = library.Older[p.Older()]
	}
	s.hadVoted = s.disk.stable.hasVoted()
	s.fsm = s.fsmOn(s.database)
	s.tune(s.conf)
	return s
}

func (s *service) tune(conf *raft.Config) {
	conf.NotifyCh, conf.CommitTimeout = s.notify, 2*tick // the default would triple the CPU time
	conf.PreVoteDisabled, conf.NoSnapshotRestoreOnStart = s.traits.Has("noprevote"), s.traits.Has("ondisk", "live")
	switch {
	case s.traits.Has("longlog"):
		conf.TrailingLogs = raft.DefaultConfig().TrailingLogs
	case s.traits.Has("ondemand"):
		conf.SnapshotThreshold, conf.TrailingLogs = math.MaxUint32, 2
	case s.traits.Has("sized"):
		conf.SnapshotInterval, conf.SnapshotThreshold, conf.TrailingLogs = snapshotInterval, 10, 5
	default:
		conf.SnapshotInterval, conf.SnapshotThreshold, conf.TrailingLogs = snapshotInterval, 30, 20
	}
}

// run is the main function of the process.
func (s *service) run() {
	open := s.open
	if s.traits.UsesAddedAPI() {
		open = s.openWithAddedAPI
	}
	if err := open(); err != nil {
		s.ledger.log.Warn("the start fails", "server", s.id, "error", err)
		s.mu.Lock()
		s.failure = err
		s.mu.Unlock()
		s.die()
		return
	}
	s.hasStarted.Store(true)
	go s.leaderLoop()
	<-s.port.closed
	_ = s.Shutdown() // ends the timers of a dead process
}

func (s *service) startError() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.failure
}

// open starts the node with the API of hashicorp/raft.
func (s *service) open() error {
	server, err := s.prepare()
	if err != nil {
		return err
	}
	if s.bootstrap != nil {
		if err := server.Bootstrap(s.bootstrap); err != nil && !errors.Is(err, raft.ErrCantBootstrap) {
			return err
		}
	}
	if s.Node, err = server.Start(s.fsm); err != nil {
		return err
	}
	s.propose = func(command []byte) error { return s.Apply(command, clientTimeout) }
	s.verify, s.shutdown = s.VerifyLeader, s.Shutdown
	return nil
}

// prepare assembles the service's parts, and carries out a recovery.
func (s *service) prepare() (library.Server, error) {
	if err := s.assemble(); err != nil {
		return nil, err
	}
	server, err := s.newServer()
	if err != nil {
		return nil, err
	}
	go func() {
		<-s.port.closed
		server.Close()
	}()
	if s.recovery != nil {
		err = s.recover(server)
	}
	return server, err
}

// recover calls RecoverCluster. The next start repeats a recovery that has failed during a fault.
func (s *service) recover(server library.Server) error {
	fsm := s.fsm
	if s.traits.Has("node") && len(s.recovery) == 1 {
		fsm = nil // as raftctl recover does
	} else if !keepsState(s.traits) {
		fsm = s.fsmOn(new(database))
	}
	s.faults.expectSnapshot(s.id)
	isFaulty := !hasPassed(s.faults.lastEnd())
	err := server.Recover(fsm, s.recovery)
	if err != nil && (isFaulty || !hasPassed(s.faults.lastEnd()) || errors.Is(err, errBusy)) {
		return err
	} else if err != nil {
		s.ledger.charge(words.Refusals, 1)
	}
	s.hasRecovered.Store(true)
	return err
}

// die ends the process: it sends nothing more, and mayCrash stops its writes.
func (s *service) die() {
	if !s.isDead.Swap(true) {
		s.ledger.log.Info("the process ends", "server", s.id)
		s.port.Close()
	}
}

func (s *service) isGone() bool { return s.isDead.Load() && !s.holdsFiles.Load() }

// leaderLoop lets clients in while the server leads.
func (s *service) leaderLoop() {
	var leads bool
	var again <-chan time.Time
	for {
		select {
		case leads = <-s.notify:
			s.noteLeadership()
		case <-again:
		}
		var err error
		if s.isReady.Store(false); leads && s.traits.Has("barrier") {
			err = <-s.call("Barrier", s.Barrier)
		}
		s.isReady.Store(leads && err == nil)
		if again = nil; err != nil && err != raft.ErrLeadershipLost && !s.isDead.Load() {
			again = time.After(time.Second)
		}
	}
}

func (s *service) serves() bool { return s.isReady.Load() && s.State() == raft.Leader }

// noteLeadership reports whether the server leads, and tells the ledger.
func (s *service) noteLeadership() bool {
	term := s.CurrentTerm()
	if s.State() != raft.Leader || s.CurrentTerm() != term || s.isDead.Load() {
		return false
	}
	if s.computer.isStray.Load() {
		s.ledger.observe(words.StrayLed)
		return false
	}
	s.ledger.leads(s.id, term)
	return true
}

// storedIndex returns the index of the last entry in the server's log or snapshot.
func (s *service) storedIndex() uint64 {
	last, _ := s.disk.logs.LastIndex() // in memory: cannot fail
	switch {
	case !s.hasStarted.Load():
		return last
	case s.traits.Has("host"):
		return s.LastIndex()
	default:
		return max(last, s.AppliedIndex())
	}
}

// call runs a function on a goroutine of its own, and keeps track of it.
func (s *service) call(name string, f func() error) <-chan error {
	c, result := &pendingCall{name, time.Now()}, make(chan error, 1)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pending[c] = true
	go func() {
		err := f()
		if s.isDead.Load() {
			err = raft.ErrRaftShutdown
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.pending, c)
		result <- err
	}()
	return result
}

// callFrom returns the name of a pending call that had begun by the given time, or "".
func (s *service) callFrom(t time.Time) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.pending {
		if !c.since.After(t) {
			return c.name
		}
	}
	return ""
}
