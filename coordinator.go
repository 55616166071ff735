package raft

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Coordinator batches the heartbeats, and paces the elections and snapshot transfers, of all Raft groups in one
// process. A node takes part if its [Config] names the Coordinator; all servers of its group must do so. Package
// raftgroups sets this up.
//
//   - The heartbeats of all idle groups go to each other process in one message, and wake no node.
//   - At most 64 nodes begin an election at a time, and at most four send a snapshot.
//   - Time in which the process did not run does not count as silence of other servers.
//   - Each group prefers another order of the servers as leaders, so leaders spread evenly.
//   - The owner of the disk judges whether it stalls, see [Coordinator.SetDiskStalled].
//
// These nodes emit no periodic gauges and keep no [Raft.Samples].
type Coordinator struct {
	// Immutable.
	header  RPCHeader
	trans   WithForwarding
	timeout time.Duration // no node has a shorter LeaderLeaseTimeout or HeartbeatTimeout
	stop    context.CancelFunc

	// Safe for any goroutine.
	goroutines  sync.WaitGroup
	pauses      pauseLog
	turns       electionTurns
	snapshots   chan struct{} // semaphore that limits how many snapshots are sent at a time
	diskStalled atomic.Bool

	mu      sync.RWMutex
	members map[string]*groupMember // the registered nodes, keyed by group name
	ordered []*groupMember          // the registered nodes, oldest first, which is roughly their order in memory
}

const (
	// ticksPerTimeout is how many times a Coordinator sends its batched heartbeats within its timeout.
	ticksPerTimeout = 4

	// maxSnapshotSends is the number of snapshots that the nodes of a Coordinator send at a time.
	maxSnapshotSends = 4
)

// NewCoordinator starts the Coordinator of the server id. trans reaches the Coordinators of the other servers at the
// addresses of their nodes, and belongs to no node. timeout is the shortest LeaderLeaseTimeout that a node may have;
// heartbeats are sent four times within it.
func NewCoordinator(id ServerID, trans WithForwarding, timeout time.Duration) (*Coordinator, error) {
	if id == "" || trans == nil || timeout < 5*time.Millisecond {
		return nil, errors.New("a Coordinator needs an ID, a transport, and a timeout of at least 5 ms")
	}
	c := newCoordinator(id, timeout, time.Now())
	ctx, stop := context.WithCancel(context.Background())
	c.trans, c.stop = trans, stop
	trans.SetForwardHandler(func(rpc RPC) { rpc.Respond(c.answerBatch(rpc.Command.(*ForwardRequest), time.Now)) })
	c.goroutines.Go(func() { c.run(ctx) })
	return c, nil
}

// newCoordinator returns a Coordinator without a goroutine or a transport. The simulator calls tick by hand.
func newCoordinator(id ServerID, timeout time.Duration, now time.Time) *Coordinator {
	return &Coordinator{
		header:    RPCHeader{ProtocolVersion: ProtocolVersionMax, ID: []byte(id)},
		timeout:   timeout,
		pauses:    pauseLog{interval: timeout / ticksPerTimeout, lastTick: now},
		snapshots: make(chan struct{}, maxSnapshotSends),
		members:   map[string]*groupMember{},
	}
}

// Close stops the Coordinator and leaves its transport open. Shut its nodes down first.
func (c *Coordinator) Close() {
	c.stop()
	c.goroutines.Wait()
	c.pauses.close()
}

// SetDiskStalled tells the Coordinator whether writes to the disk that its nodes share are stalling. While it
// does, each of them transfers its leadership to a server whose disk does not, and leaves elections to the
// others (R25).
func (c *Coordinator) SetDiskStalled(stalled bool) { c.diskStalled.Store(stalled) }

// diskDrawback returns DiskStalls while the shared disk stalls, and 0 otherwise or without a Coordinator.
func (c *Coordinator) diskDrawback() Capabilities {
	if c != nil && c.diskStalled.Load() {
		return DiskStalls
	}
	return 0
}

func (c *Coordinator) interval() time.Duration { return c.timeout / ticksPerTimeout }

// run sends the batched heartbeats of all groups at a fixed interval until ctx is done. It never waits for a node
// or for the network.
func (c *Coordinator) run(ctx context.Context) {
	for ticks := time.Tick(c.interval()); ; {
		select {
		case <-ticks:
		case <-ctx.Done():
			return
		}
		for _, b := range c.tick(time.Now) {
			c.goroutines.Go(func() {
				ctx, cancel := context.WithTimeout(ctx, c.timeout)
				defer cancel()
				resp := new(ForwardResponse)
				b.settle(resp, c.trans.Forward(ctx, b.to.id, b.to.addr, b.request(c.header), resp))
			})
		}
	}
}

// tick does the Coordinator's periodic work: it detects pauses of the process, expires permissions to campaign,
// and returns the heartbeat batches to send.
func (c *Coordinator) tick(clock func() time.Time) []*heartbeatBatch {
	now := clock()
	c.pauses.tick(now)
	c.turns.expire()
	batches := heartbeatBatches{sent: now}
	c.mu.RLock()
	defer c.mu.RUnlock()
	for _, m := range c.ordered {
		if m.leads.Load() {
			m.addHeartbeats(&batches, clock)
		}
	}
	return batches.list
}

// checkConfig returns an error if conf is unsuitable for a node of this Coordinator. A nil Coordinator accepts
// all.
func (c *Coordinator) checkConfig(conf *Config) error {
	switch {
	case c == nil:
		return nil
	case conf.Group == "":
		return errors.New("a node with a Coordinator needs the name of its Group")
	case string(conf.LocalID) != string(c.header.ID):
		return fmt.Errorf("LocalID (%s) must be the ID of the Coordinator (%s)", conf.LocalID, c.header.ID)
	case conf.LeaderLeaseTimeout < c.timeout:
		return fmt.Errorf("LeaderLeaseTimeout (%s) cannot be less than the timeout of the Coordinator (%s)", conf.LeaderLeaseTimeout, c.timeout)
	}
	return nil
}

// groupMember links the local node of one Raft group to the Coordinator that all groups of the process share. A
// node without one has a nil groupMember, on which the methods that the node calls change nothing.
type groupMember struct {
	coordinator *Coordinator
	name        string
	node        *node       // the group's local node; other goroutines than main must call tryLock first
	leads       atomic.Bool // the node was the leader at the end of its last step

	// Owned by the main goroutine; see coordinator_elections.go.
	turn turnState
	lost ServerID // the disconnected leader to probe once the Coordinator permits an election
}

func newGroupMember(n *node) *groupMember {
	if n.conf().Coordinator == nil {
		return nil
	}
	return &groupMember{coordinator: n.conf().Coordinator, name: n.conf().Group, node: n}
}

// register makes a running node known to the Coordinator, in the place of an earlier node of its group.
func (m *groupMember) register() {
	if m == nil {
		return
	}
	m.coordinator.mu.Lock()
	defer m.coordinator.mu.Unlock()
	m.coordinator.members[m.name] = m
	m.coordinator.ordered = append(m.coordinator.ordered, m)
}

// unregister makes the Coordinator forget a node that has stopped.
func (m *groupMember) unregister() {
	if m == nil {
		return
	}
	m.coordinator.mu.Lock()
	defer m.coordinator.mu.Unlock()
	m.coordinator.ordered = slices.DeleteFunc(m.coordinator.ordered, func(o *groupMember) bool { return o == m })
	if m.coordinator.members[m.name] == m {
		delete(m.coordinator.members, m.name)
	}
}

// flush tells the Coordinator whether the node leads, and gives back a permission to campaign that the node no
// longer needs.
func (m *groupMember) flush() {
	if m != nil {
		m.leads.Store(m.node.state == Leader)
		m.releaseTurn()
	}
}

// limitSnapshot runs send when fewer than maxSnapshotSends snapshots are being sent, or gives up if over is
// closed first. A nil Coordinator has no limit.
func (c *Coordinator) limitSnapshot(over <-chan struct{}, send func()) {
	if c == nil {
		send()
		return
	}
	select {
	case c.snapshots <- struct{}{}:
		send()
		<-c.snapshots
	case <-over:
	}
}

// paused returns for how long the process was suspended or starved of processor time since the given time. A
// node adds that to its election timeout and to its check of the quorum: the messages that it has missed may be
// waiting in the socket. Leases use real time (R20).
func (m *groupMember) paused(since time.Time) time.Duration {
	if m == nil {
		return 0
	}
	return m.coordinator.pauses.between(since, m.node.now)
}

// pauseLog records the periods in which the process was suspended, as shown by timer ticks that came more than
// an interval late.
type pauseLog struct {
	interval time.Duration

	mu       sync.Mutex
	lastTick time.Time  // when the Coordinator's timer last fired; zero once it has stopped
	pauses   []timeSpan // the most recent periods in which the process did not run, oldest first
}

type timeSpan struct{ from, to time.Time }

// maxPauses is how many pauses of the process are remembered: enough for the longest election timeout even if
// every tick is late.
const maxPauses = 4 * ticksPerTimeout

// current returns the ongoing pause of the process, if the Coordinator's next tick is overdue; otherwise ok is
// false. After a pause the timers of nodes may fire before that tick.
func (l *pauseLog) current(now time.Time) (p timeSpan, ok bool) {
	return timeSpan{l.lastTick.Add(l.interval), now}, !l.lastTick.IsZero() && now.Sub(l.lastTick) > 2*l.interval
}

func (l *pauseLog) tick(now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if p, ok := l.current(now); ok {
		l.pauses = append(l.pauses[max(0, len(l.pauses)+1-maxPauses):], p)
	}
	l.lastTick = now
}

func (l *pauseLog) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lastTick = time.Time{}
}

func (l *pauseLog) between(since, now time.Time) (sum time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	add := func(p timeSpan) { sum += max(0, min(p.to.Sub(p.from), p.to.Sub(since))) }
	for _, p := range l.pauses {
		add(p)
	}
	if p, ok := l.current(now); ok {
		add(p)
	}
	return sum
}
