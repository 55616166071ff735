// Package nodes has the integration tests of whole nodes: NewRaft creates them, their goroutines
// run, and the tests use only the public API. A typical test starts a cluster on a simulated
// network and simulated disks, injects particular faults, such as a crash, a network partition or a
// slow disk, and checks what the callers and the FSMs see.
//
// Most tests run in the virtual time of a testing/synctest bubble, where they can assert exact
// durations.
package nodes

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file has the test cluster. Its nodes run in a testing/synctest bubble, where time
// advances only when all goroutines are blocked. A test can therefore assert exact times, and
// a leaked goroutine fails the test.

// options describe a cluster. The zero value means three voters whose disks and network have
// no delay.
type options struct {
	size    int                // the number of voters; 0 means 3
	isEmpty bool               // the cluster has no servers, until the test adds and starts them
	latency time.Duration      // the one-way delay of a message
	sync    time.Duration      // the duration of a disk write
	config  func(*raft.Config) // changes the configuration of every node
	prepare func(*node)        // changes a node before it starts for the first time
}

type cluster struct {
	t       *testing.T
	opts    options
	net     *rafttest.Network
	nodes   []*node
	history *history
}

// node is a server. Its disk and snapshots outlive the Raft that runs on them.
type node struct {
	*raft.Raft
	c     *cluster
	id    raft.ServerID
	addr  raft.ServerAddress
	conf  *raft.Config
	disk  *disk
	logs  raft.LogStore // the disk, or a wrapper that options.prepare has put around the disk
	snaps raft.SnapshotStore
	fsm   *journal

	// user wraps the journal as the FSM; nil for no wrapper.
	user func(*journal) raft.FSM

	wire func(raft.Transport) raft.Transport // wraps the transport; nil for no wrapper

	// stable wraps the disk as a StableStore; nil for no wrapper.
	stable func(raft.StableStore) raft.StableStore

	up    bool
	isOld bool // the server behaves like a version without cluster IDs

	// listed returns the servers on the join list. If it is nil, a server has no list at its first
	// address, and lists the whole cluster at any other.
	listed func() []*node
}

// bubble runs a test on a bootstrapped cluster in virtual time, and then shuts all nodes down.
func bubble(t *testing.T, opts options, test func(t *testing.T, c *cluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		if opts.size == 0 && !opts.isEmpty {
			opts.size = 3
		}
		c := &cluster{
			t: t, opts: opts, net: rafttest.NewNetwork(1),
			history: &history{commands: map[uint64]string{}},
		}
		c.net.SetLatency(opts.latency, opts.latency)
		for range opts.size {
			c.add()
		}
		t.Cleanup(c.end)
		for _, n := range c.nodes {
			n.bootstrap(c.configuration())
			n.start()
		}
		test(t, c)
	})
}

// add creates one more server, without starting it.
func (c *cluster) add() *node {
	n := &node{c: c, id: raft.ServerID(fmt.Sprintf("n%d", len(c.nodes)+1))}
	n.addr = "addr-" + raft.ServerAddress(n.id)
	n.conf = raft.DefaultConfig()
	n.conf.LocalID = n.id
	n.conf.Logger = hclog.New(&hclog.LoggerOptions{Name: string(n.id), Output: c.t.Output(), Level: hclog.Info})
	if c.opts.config != nil {
		c.opts.config(n.conf)
	}
	n.wipe()
	if c.opts.prepare != nil {
		c.opts.prepare(n)
	}
	c.nodes = append(c.nodes, n)
	return n
}

// wipe gives a server new, empty stores.
func (n *node) wipe() {
	n.disk = &disk{sync: n.c.opts.sync}
	n.logs = n.disk
	n.snaps = raft.NewInmemSnapshotStore()
}

// configuration returns the initial configuration, in which the first opts.size servers are
// voters.
func (c *cluster) configuration() (config raft.Configuration) {
	for _, n := range c.nodes[:c.opts.size] {
		config.Servers = append(config.Servers, raft.Server{Suffrage: raft.Voter, ID: n.conf.LocalID, Address: n.addr})
	}
	return config
}

func (n *node) bootstrap(config raft.Configuration) {
	n.c.t.Helper()
	if err := raft.BootstrapCluster(n.conf, n.logs, n.disk, n.snaps, n.c.net.Join(n.addr), config); err != nil {
		n.c.t.Fatal(err)
	}
}

// start runs a node on its existing stores, with an empty FSM.
func (n *node) start() {
	n.c.t.Helper()
	if err := n.tryStart(); err != nil {
		n.c.t.Fatalf("%s does not start: %v", n.id, err)
	}
}

func (n *node) tryStart() (err error) {
	old := n.fsm
	if old != nil {
		synctest.Wait() // messages sent to the previous process must not reach the new one
	}
	if n.listed != nil || n.addr != "addr-"+raft.ServerAddress(n.id) {
		n.setJoinList()
	}
	n.fsm = &journal{id: n.id, history: n.c.history}
	if old != nil {
		n.fsm.failing.Store(old.failing.Load())
	}
	var fsm raft.FSM = n.fsm
	if n.user != nil {
		fsm = n.user(n.fsm)
	}
	trans := n.c.net.Join(n.addr)
	if n.wire != nil {
		trans = n.wire(trans)
	}
	var stable raft.StableStore = n.disk
	if n.isOld {
		stable = withoutClusterKey{n.disk}
	}
	if n.stable != nil {
		stable = n.stable(stable)
	}
	n.Raft, err = raft.NewRaft(n.conf, fsm, n.logs, stable, n.snaps, trans)
	n.up = err == nil
	return err
}

// leader returns the address of the leader that the node knows, or "" if it knows none.
func (n *node) leader() raft.ServerAddress {
	addr, _ := n.LeaderWithID()
	return addr
}

// stop shuts a node down and waits for it.
func (n *node) stop() {
	n.c.t.Helper()
	n.up = false
	if err := n.Shutdown().Error(); err != nil {
		n.c.t.Errorf("shutting down %s: %v", n.id, err)
	}
}

func (n *node) restart() {
	n.c.t.Helper()
	n.stop()
	n.start()
}

// end unblocks all disks and FSMs that the test has blocked, and shuts the nodes down. Finally it
// waits for pending requests to time out, because no goroutine may outlive the synctest bubble.
func (c *cluster) end() {
	c.net.Intercept(nil)
	for _, n := range c.nodes {
		n.disk.gate.Release()
		if n.fsm != nil {
			n.fsm.apply.Release()
			n.fsm.restore.Release()
			n.fsm.persist.Release()
		}
	}
	synctest.Wait()
	for _, n := range c.nodes {
		if n.up {
			n.stop()
		}
	}
	time.Sleep(time.Minute)
	for _, broken := range c.history.broken {
		c.t.Error(broken)
	}
}

// wireTimeout is how long the network waits for the answer to a request.
const wireTimeout = 500 * time.Millisecond

// patience is how long a test waits for a condition, in virtual time.
const patience = time.Minute

// wait waits until a condition holds.
func (c *cluster) wait(what string, condition func() bool) {
	c.t.Helper()
	for deadline := time.Now().Add(patience); !condition(); time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			c.t.Fatalf("timed out waiting for %s", what)
		}
	}
}

// running returns the servers that are up.
func (c *cluster) running() []*node {
	return slices.DeleteFunc(slices.Clone(c.nodes), func(n *node) bool { return !n.up })
}

// leader waits for a leader that a majority confirms.
func (c *cluster) leader() *node {
	c.t.Helper()
	return c.leaderOf(c.running()...)
}

// leaderOf waits until one of the given servers is a leader that a majority confirms.
func (c *cluster) leaderOf(among ...*node) (leader *node) {
	c.t.Helper()
	c.wait("a leader", func() bool {
		for _, n := range among {
			if n.State() == raft.Leader && outcome(n.VerifyLeader()) == nil {
				leader = n
				return true
			}
		}
		return false
	})
	return leader
}

// claimant waits until one of the given servers claims to be the leader, even if no majority
// confirms it.
func (c *cluster) claimant(among ...*node) (leader *node) {
	c.t.Helper()
	c.wait("a server that claims to be the leader", func() bool {
		for _, n := range among {
			if n.State() == raft.Leader {
				leader = n
			}
		}
		return leader != nil
	})
	return leader
}

// others returns the running servers except the given ones.
func (c *cluster) others(but ...*node) []*node {
	return slices.DeleteFunc(c.running(), func(n *node) bool { return slices.Contains(but, n) })
}

// split waits until there is a leader that all other servers follow, and returns the leader
// and the followers.
func (c *cluster) split() (leader *node, followers []*node) {
	c.t.Helper()
	leader = c.leader()
	followers = c.others(leader)
	c.wait("followers", func() bool {
		for _, n := range followers {
			if _, id := n.LeaderWithID(); n.State() != raft.Follower || id != leader.id {
				return false
			}
		}
		return true
	})
	return leader, followers
}

// isolate drops all messages from and to a server.
func (c *cluster) isolate(n *node) { c.net.Isolate(n.addr) }

// cut drops all messages between two servers.
func (c *cluster) cut(a, b *node) {
	c.net.Cut(a.addr, b.addr)
	c.net.Cut(b.addr, a.addr)
}

// heal restores all cut links. A partition may last no virtual time at all, so heal first lets the
// servers send what they have ready, and lose it.
func (c *cluster) heal() {
	synctest.Wait()
	c.net.Heal()
}

// heartbeatsOnly lets heartbeats through but blocks the replication of entries, until
// Intercept is called again.
func (c *cluster) heartbeatsOnly() {
	c.net.Intercept(func(m rafttest.Message) error {
		if r, ok := m.Request.(*raft.AppendEntriesRequest); ok && r.PrevLogEntry > 0 {
			return errors.New("not now")
		}
		return nil
	})
}

// errPending is returned by outcome for a future that does not complete in time.
var errPending = errors.New("the future is not done")

// outcome returns a future's error, or errPending if the future does not complete within a minute
// of virtual time (the constant patience).
func outcome(f raft.Future) error {
	done := make(chan error, 1)
	go func() { done <- f.Error() }()
	select {
	case err := <-done:
		return err
	case <-time.After(patience):
		return errPending
	}
}

// must fails the test unless a future succeeds.
func (c *cluster) must(f raft.Future) {
	c.t.Helper()
	if err := outcome(f); err != nil {
		c.t.Fatal(err)
	}
}

// want fails the test unless a future fails with the given error.
func (c *cluster) want(f raft.Future, want error) {
	c.t.Helper()
	if err := outcome(f); !errors.Is(err, want) {
		c.t.Errorf("outcome %v, want %v", err, want)
	}
}

// apply applies commands, one after the other.
func (n *node) apply(commands ...string) {
	n.c.t.Helper()
	for _, cmd := range commands {
		n.c.must(n.Apply([]byte(cmd), 0))
	}
}

// fill applies count commands concurrently and waits for all of them.
func (n *node) fill(count int) {
	n.c.t.Helper()
	futures := make([]raft.ApplyFuture, count)
	for i := range futures {
		futures[i] = n.Apply(fmt.Appendf(nil, "%d", i), 0)
	}
	for _, f := range futures {
		n.c.must(f)
	}
}

// converge waits until the given servers, or all running servers if none is given, have
// applied the same commands. It returns those commands.
func (c *cluster) converge(among ...*node) []string {
	c.t.Helper()
	if len(among) == 0 {
		among = c.running()
	}
	c.wait("equal FSMs", func() bool {
		first := among[0]
		for _, n := range among {
			if n.AppliedIndex() != first.Status().LastIndex || !slices.Equal(n.fsm.list(), first.fsm.list()) {
				return false
			}
		}
		return true
	})
	return among[0].fsm.list()
}

// expect fails the test unless all servers eventually apply exactly these commands.
func (c *cluster) expect(commands ...string) {
	c.t.Helper()
	if got := c.converge(); !slices.Equal(got, commands) {
		c.t.Errorf("applied %q, want %q", got, commands)
	}
}

// observe collects a node's observations of type T. The returned function lists them.
func observe[T any](n *node) (seen func() []T) {
	var mu sync.Mutex
	var all []T
	n.RegisterObserver(raft.NewObserver(nil, false, func(o *raft.Observation) bool {
		if d, ok := o.Data.(T); ok {
			mu.Lock()
			defer mu.Unlock()
			all = append(all, d)
		}
		return false
	}))
	return func() []T {
		mu.Lock()
		defer mu.Unlock()
		return slices.Clone(all)
	}
}

// suffrage returns a server's suffrage in the node's latest configuration, or "" if the server
// is no member.
func (n *node) suffrage(id raft.ServerID) string {
	for _, s := range n.GetConfiguration().Configuration().Servers {
		if s.ID == id {
			return s.Suffrage.String()
		}
	}
	return ""
}
