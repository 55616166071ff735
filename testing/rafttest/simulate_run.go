package rafttest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/internal/sim"
)

// The values of Violation.Property for the checks made after the faults have ended.
const (
	notServing   = "cluster does not serve"
	notConverged = "servers do not converge"
	differentFSM = "FSMs differ"
	noAnswer     = "calls without an answer"
	hookFailed   = "hook" // a hook returned an error that is not a Violation
)

// simulation is the state of one call of Simulate. Its methods run on the goroutine that runs
// simulation.play, unless their comments say otherwise. The embedded Agenda is the queue of work
// scheduled for that goroutine.
type simulation struct {
	encodingHint string // follows a report of different states; empty if the user has set SameState

	sim.Agenda
	opts    SimulateOptions
	plan    simPlan
	kinds   []faultKind
	rng     *rand.Rand
	cluster *Cluster
	net     *Network
	begin   time.Time
	took    time.Duration

	cuts     map[link]int // how many faults cut each link
	troubles []*trouble
	disks    []*Disk                // every disk created, including wiped ones
	fsms     []*simFSM              // the servers' FSMs that are not closed yet
	replays  []raft.FSM             // the open FSMs that were made for replays
	members  map[raft.ServerID]bool // the members of the final configuration
	changing bool                   // a change of the membership is under way

	// startsOld is true if the server that is being started runs the old binary of an Upgrade.
	startsOld bool

	isUnchanged bool // no command has changed the state

	// Safe for any goroutine.
	history  *History
	journal  *journal
	counts   eventCounts
	ctx      context.Context // the context of reads and proposals; canceled at the end
	cancel   context.CancelFunc
	sent     sentSnapshots
	verdicts sync.Map     // the set of log indexes whose digest comparison has been checked
	calls    atomic.Int32 // the number of outstanding calls
	healed   atomic.Bool
	all      atomic.Pointer[[]*simServer]

	mu       sync.Mutex
	broken   []error
	schedule []string
}

// simServer is one server of a simulation, with its running instance and whether it is paused,
// removed or lost.
type simServer struct {
	*Node
	life      atomic.Pointer[life] // nil while the node is down
	last      *simFSM              // the FSM of the server's latest start
	isOld     bool                 // the server's next start runs the old binary of an Upgrade
	paused    bool
	reloading bool   // a ReloadConfig is pending; a second one would block
	lost      bool   // the server has lost its disk and never returns
	spare     bool   // the server is known to be outside the configuration
	removed   uint64 // the index of the entry that removed the server
}

// life is the Raft instance and the FSM of a server from one start until it stops or crashes.
type life struct {
	raft *raft.Raft
	fsm  *simFSM
}

// simPlan holds the settings that a simulation draws from its seed.
type simPlan struct {
	every     time.Duration // the average time between faults
	heartbeat time.Duration
	election  time.Duration
	latency   time.Duration
	sync      time.Duration // the longest latency of a healthy disk
	preVote   int           // which servers use pre-vote: 0 none, 1 some, otherwise all
	leases    bool          // most servers set LeaseReads
	avoid     int           // the chance, in eighths, that a server sets AvoidLeadership
	trailing  uint64
	threshold uint64
	interval  time.Duration
	batch     int
}

func newSimulation(t *testing.T, opts SimulateOptions) *simulation {
	s := &simulation{opts: opts, kinds: opts.Faults.kinds(), begin: time.Now(), cuts: map[link]int{}, history: NewHistory()}
	s.rng = s.source(0)
	s.counts.n.Faults = map[Fault]int{}
	s.journal = newJournal(func(v *Violation) { s.fail(v) })
	s.journal.seed = opts.Seed
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.net = NewNetwork(opts.Seed)
	s.net.Intercept(s.request)
	s.drawPlan()
	s.net.SetLatency(s.plan.latency/2, s.plan.latency)
	s.boot(t)
	return s
}

// source returns the n-th independent random number generator derived from the simulation's seed.
func (s *simulation) source(n uint64) *rand.Rand { return rand.New(rand.NewPCG(s.opts.Seed, n)) }

func (s *simulation) drawPlan() {
	r, p := s.rng, &s.plan
	p.heartbeat = sim.Pick(r, 200*time.Millisecond, 500*time.Millisecond, time.Second, time.Second)
	p.election = p.heartbeat + sim.Around(r, p.heartbeat/2)
	p.latency = sim.Pick(r, 500*time.Microsecond, 2*time.Millisecond, 10*time.Millisecond)
	p.sync = sim.Pick(r, 200*time.Microsecond, 2*time.Millisecond, 10*time.Millisecond)
	p.every = sim.Pick[time.Duration](r, 2, 4, 8) * p.heartbeat
	p.preVote = r.IntN(4)
	p.leases = r.IntN(2) == 0
	p.avoid = sim.Pick(r, 0, 0, 2, 8)
	p.trailing = sim.Pick[uint64](r, 0, 2, 10, 100)
	p.threshold = sim.Pick[uint64](r, 1, 8, 50, 500)
	p.interval = sim.Pick[time.Duration](r, 2, 5, 20) * p.heartbeat
	p.batch = sim.Pick(r, 1, 4, 64)
	if s.opts.Faults.Every != 0 {
		p.every = s.opts.Faults.Every
	}
	s.tracef("plan %+v", *p)
}

// configure fills a server's raft.Config with random settings. Some settings are the same for all
// servers of the simulation, and others are chosen for each server.
func (s *simulation) configure(c *raft.Config) {
	p := &s.plan
	c.Logger = s.opts.Logger.Named(string(c.LocalID))
	c.HeartbeatTimeout, c.ElectionTimeout, c.LeaderLeaseTimeout = p.heartbeat, p.election, p.heartbeat/2
	c.CommitTimeout = p.heartbeat / 20
	c.TrailingLogs, c.SnapshotThreshold, c.SnapshotInterval = p.trailing, p.threshold, p.interval
	c.MaxAppendEntries, c.CompareInterval = p.batch, p.interval
	c.PreVoteDisabled = p.preVote == 0 || p.preVote == 1 && s.rng.IntN(2) == 0
	c.ShutdownOnRemove = s.rng.IntN(2) == 0
	c.LeaseReads = p.leases && s.rng.IntN(8) > 0
	c.AvoidLeadership = s.rng.IntN(8) < p.avoid
	if s.opts.Configure != nil {
		s.opts.Configure(c)
	}
	s.setVersion(c)
}

// play runs the simulation: workload and faults, recovery, and the final checks.
func (s *simulation) play() {
	s.In(0, s.look)
	s.In(0, s.tend)
	if s.plan.every > 0 && len(s.kinds) > 0 {
		s.In(s.plan.every, s.disturb)
	}
	if s.opts.Upgrade != nil {
		s.In(s.plan.election, s.exchange)
	}
	for i := range s.opts.Clients {
		go s.newClient(i).work()
	}
	s.Until(s.begin.Add(s.opts.Duration), s.failed)
	s.heal()
	if !s.failed() {
		s.settle()
	}
	s.stopAll()
	if !s.failed() {
		s.compare()
	}
	if !s.failed() {
		s.checkWorkload(s.journal.commands())
	}
	if s.opts.Upgrade != nil {
		s.checkUpgrade()
	}
	s.closeFSMs()
	s.closeReplays()
}

// closeFSMs closes the servers' FSMs.
func (s *simulation) closeFSMs() {
	for _, f := range s.fsms {
		s.hooked("Close of an FSM", sim.CloseFSM(f.FSM))
	}
	s.fsms = nil
}

// fail marks the simulation as failed, and adds err to the errors that it returns. Any goroutine
// may call it.
func (s *simulation) fail(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.broken) < sim.MaxViolations {
		s.broken = append(s.broken, err)
	}
}

// hooked fails the simulation with a Violation if err is not nil. The error typically comes from
// one of the user's hooks.
func (s *simulation) hooked(what string, err error) {
	var v *Violation
	if err != nil && !errors.As(err, &v) {
		err = violation(hookFailed, "%s: %v", what, err)
	}
	if err != nil {
		s.fail(err)
	}
}

// check fails the simulation if err is not nil.
func (s *simulation) check(err error) { s.hooked("call", err) }

func (s *simulation) failed() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.broken) > 0
}

func (s *simulation) err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return errors.Join(s.broken...)
}

// tracef formats a timestamped line about an action on the cluster, keeps it for the report, and
// writes it to Trace, if set.
func (s *simulation) tracef(format string, args ...any) {
	line := fmt.Sprintf("%9.3f ", time.Since(s.begin).Seconds()) + fmt.Sprintf(format, args...)
	s.schedule = append(s.schedule, line)
	if s.opts.Trace != nil {
		fmt.Fprintln(s.opts.Trace, line)
	}
}

// request is called for every request on the network: it saves snapshots for a duplicate delivery,
// checks the results of digest comparisons, and calls Hooks.Request. Any goroutine may call it.
func (s *simulation) request(m Message) error {
	if m.From == ghost {
		return nil
	}
	if install, ok := m.Request.(*raft.InstallSnapshotRequest); ok {
		for _, sv := range s.servers() {
			if sv.Address() == m.From {
				s.sent.keep(sv.Disk(), m.To, install)
			}
		}
	}
	if req, ok := m.Request.(*raft.ForwardRequest); ok && req.Kind == raft.ForwardVerdict {
		s.checkVerdict(req)
	}
	if s.opts.Hooks.Request != nil {
		s.hooked("request", s.opts.Hooks.Request(m))
	}
	return nil
}

// servers returns every server created so far. Any goroutine may call it.
func (s *simulation) servers() []*simServer { return *s.all.Load() }

// leader returns the server that claims to lead in the highest term, nil if none does.
func (s *simulation) leader() (best *simServer) {
	var term uint64
	for _, sv := range s.servers() {
		if life := sv.life.Load(); life != nil && life.raft.State() == raft.Leader && life.raft.CurrentTerm() >= term {
			best, term = sv, life.raft.CurrentTerm()
		}
	}
	return best
}

// anyLeader picks a random server that claims to be the leader. Occasionally it picks from all
// servers instead. Any goroutine may call it.
func (s *simulation) anyLeader(rng *rand.Rand) *simServer {
	all := s.servers()
	leaders := slices.DeleteFunc(slices.Clone(all), func(sv *simServer) bool {
		life := sv.life.Load()
		return life == nil || life.raft.State() != raft.Leader
	})
	if len(leaders) == 0 || rng.IntN(12) == 0 {
		leaders = all
	}
	return leaders[rng.IntN(len(leaders))]
}

// await runs its first argument on a new goroutine, because any request to a paused server blocks.
// The resulting error is then passed to the callback done, which runs on the simulation's main
// goroutine.
func (s *simulation) await(call func() error, done func(error)) {
	result := make(chan error, 1)
	s.calls.Add(1)
	go func() {
		result <- call()
		s.calls.Add(-1)
	}()
	var look func()
	look = func() {
		select {
		case err := <-result:
			done(err)
		default:
			s.In(s.plan.heartbeat/10, look)
		}
	}
	s.In(0, look)
}

// heal ends all faults, and upgrades every server to the new binary. It starts the servers that are
// down, and stops the servers that were removed.
func (s *simulation) heal() {
	s.tracef("heal")
	s.healed.Store(true)
	for _, t := range s.troubles {
		t.undo()
	}
	s.troubles = nil
	clear(s.cuts)
	s.recut()
	s.upgradeAll()
	for _, sv := range s.servers() {
		if life := sv.life.Load(); life != nil {
			life.fsm.changeTroubles(func(t *fsmTrouble) { *t = fsmTrouble{} })
		}
		switch {
		case sv.lost:
		case sv.spare:
			s.stop(sv)
		default:
			s.start(sv)
		}
	}
}

// settle waits for the cluster to recover, and records a violation if that takes longer than
// SettleWithin.
func (s *simulation) settle() {
	deadline := s.begin.Add(s.opts.Duration + s.opts.SettleWithin)
	last := s.newClient(s.opts.Clients)
	for _, goal := range []struct {
		property string
		missing  func() error
	}{
		{notServing, func() error { return s.serves(last) }},
		// Must precede the convergence check: once it passes, all client writes have ended.
		{noAnswer, s.answered},
		{notConverged, s.converged},
	} {
		for err := goal.missing(); err != nil; err = goal.missing() {
			if s.failed() || time.Now().After(deadline) {
				s.fail(violation(goal.property, "within %v: %v%s", s.opts.SettleWithin, err, s.states()))
				return
			}
			s.Until(time.Now().Add(s.plan.heartbeat/10), s.failed)
		}
	}
}

// serves is polled to test that the cluster accepts writes again. It returns nil once a write of
// client c has succeeded. If the client has no write pending, serves starts one.
func (s *simulation) serves(c *simClient) error {
	if c.pending.Load() > 0 {
		return errors.New("a write is pending")
	}
	if c.wrote.Load() {
		return nil
	}
	leader := s.leader()
	if leader == nil {
		return errors.New("no leader")
	}
	w := c.draw(leader, c.rng)
	c.start(func() { c.wrote.Store(c.write(w) == Done) })
	return errors.New("nothing written")
}

// converged returns nil if every member has applied the leader's whole log and none awaits
// promotion.
func (s *simulation) converged() error {
	leader := s.leader()
	if leader == nil {
		return errors.New("no leader")
	}
	last := leader.life.Load().raft.Status().LastIndex
	s.members = map[raft.ServerID]bool{}
	for id, suffrage := range s.configuration() {
		s.members[id] = true
		if suffrage == raft.Staging {
			return fmt.Errorf("%s has not been promoted to voter yet", id)
		}
	}
	for _, sv := range s.servers() {
		if !s.members[sv.ID()] {
			continue
		}
		life := sv.life.Load()
		switch {
		case life == nil:
			return fmt.Errorf("member %s is down", sv.ID())
		case life.raft.AppliedIndex() != last:
			return fmt.Errorf("%s has applied entries up to index %d, want %d", sv.ID(), life.raft.AppliedIndex(), last)
		}
	}
	return nil
}

// answered returns nil if all calls have returned. It first cancels the clients' context, because a
// read on a removed server would wait forever.
func (s *simulation) answered() error {
	s.cancel()
	if n := s.calls.Load(); n > 0 {
		return fmt.Errorf("%d calls", n)
	}
	return nil
}

// states formats the state of every server for a failure message.
func (s *simulation) states() string {
	var b bytes.Buffer
	for _, sv := range s.servers() {
		life := sv.life.Load()
		if life == nil {
			fmt.Fprintf(&b, "\n%s is down (lost %v, spare %v)", sv.ID(), sv.lost, sv.spare)
			continue
		}
		st := life.raft.Stats()
		fmt.Fprintf(&b, "\n%s %s term=%s last=%s durable=%s commit=%s applied=%s snapshot=%s %s %s", sv.ID(), st["state"], st["term"],
			st["last_log_index"], st["durable_index"], st["commit_index"], st["applied_index"], st["last_snapshot_index"],
			st["latest_configuration"], st["store_error"])
	}
	return b.String()
}

// stopAll stops all servers, and waits until their remaining timers have fired.
func (s *simulation) stopAll() {
	s.cancel()
	for _, sv := range s.servers() {
		s.stop(sv)
	}
	s.took = time.Since(s.begin)
	time.Sleep(time.Minute)
}
