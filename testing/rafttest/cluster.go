package rafttest

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

const (
	// defaultLongstop is how long a test cluster waits for a condition before failing the test,
	// unless LongstopTimeout is set.
	defaultLongstop = 15 * time.Second

	// pollInterval is the pause between two evaluations of an awaited condition.
	pollInterval = 2 * time.Millisecond
)

// MakeClusterOpts configures a test cluster.
type MakeClusterOpts struct {
	// Peers is the number of servers.
	Peers int

	// Bootstrap gives every server an initial configuration with all servers as voters. Without it
	// the servers are connected but have no configuration.
	Bootstrap bool

	// Conf is the configuration of every server, except that LocalID is derived from each server's
	// address. If Conf is nil, the servers use short timeouts suitable for tests. A server logs to
	// the test unless Logger or LogOutput is set.
	Conf *raft.Config

	// ConfigStoreFSM gives the servers FSMs that also record configurations: [MockFSMConfigStore]
	// rather than [MockFSM].
	ConfigStoreFSM bool

	// MakeFSMFunc, if not nil, makes a server's FSM at every start. An FSM that is an [io.Closer]
	// is closed when the test ends. Until then the test may inspect the FSM, or close it.
	MakeFSMFunc func() raft.FSM

	// LongstopTimeout is how long the cluster's helpers wait for a condition before failing the
	// test; 15 seconds if it is 0.
	LongstopTimeout time.Duration

	// MonotonicLogs gives the servers log stores that refuse gaps and overwrites, of type
	// [MockMonotonicLogStore].
	MonotonicLogs bool

	// CommitTrackingLogs gives the servers log stores that also keep the commit index, of type
	// [raft.InmemCommitTrackingStore]. It cannot be combined with MonotonicLogs.
	CommitTrackingLogs bool

	// PropagateError makes [MakeClusterCustomWithErr] return an error if a server does not start.
	// Without PropagateError, such a server fails the test.
	PropagateError bool

	// Seed seeds the random faults of the network and the disks. A nonzero seed also gives the
	// servers fixed IDs and addresses (server-1 at addr-1, and so on), so that runs can be
	// compared. Two clusters that both have a nonzero seed cannot be merged, because their
	// addresses collide.
	Seed uint64

	// Network connects the servers. Nil means a new network without faults.
	Network *Network

	// MakeDisk makes the stores of a new or wiped server. If it is nil, the log and stable stores
	// are in memory and snapshots are in a temporary directory. It cannot be combined with
	// MonotonicLogs or CommitTrackingLogs.
	MakeDisk func(id raft.ServerID) (*Disk, error)

	// Configure, if not nil, changes the configuration of each server, LocalID
	// included, before the server is started for the first time.
	Configure func(conf *raft.Config)
}

// Cluster is a group of servers in one process, connected by a [Network]. Nodes, Node and Network
// may be called from any goroutine, all other methods only from the test's goroutine.
type Cluster struct {
	t        *testing.T
	opts     MakeClusterOpts
	conf     raft.Config
	longstop time.Duration
	network  *Network
	seeds    *rand.Rand // generates the random seeds of the disks
	made     int        // how many servers have been created

	mu     sync.Mutex
	nodes  []*Node
	ending []raft.Future // the pending shutdowns of crashed servers
	open   []io.Closer   // the FSMs to close when the test ends, including those of earlier runs
}

// MakeCluster starts a bootstrapped cluster of n servers with [MockFSM]s. conf
// may be nil.
func MakeCluster(n int, t *testing.T, conf *raft.Config) *Cluster {
	t.Helper()
	return MakeClusterCustom(t, &MakeClusterOpts{Peers: n, Bootstrap: true, Conf: conf})
}

// MakeClusterNoBootstrap starts a test cluster without bootstrapping it: the servers can reach each
// other and wait for a configuration.
func MakeClusterNoBootstrap(n int, t *testing.T, conf *raft.Config) *Cluster {
	t.Helper()
	return MakeClusterCustom(t, &MakeClusterOpts{Peers: n, Conf: conf})
}

// MakeClusterCustom starts a cluster and fails the test if a server does not
// start.
func MakeClusterCustom(t *testing.T, opts *MakeClusterOpts) *Cluster {
	t.Helper()
	c, err := MakeClusterCustomWithErr(t, opts)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// MakeClusterCustomWithErr starts a cluster. If a server fails to start and opts.PropagateError is
// set, the cluster is closed, and is returned together with that server's error.
func MakeClusterCustomWithErr(t *testing.T, opts *MakeClusterOpts) (*Cluster, error) {
	t.Helper()
	c, err := newCluster(t, opts)
	if err != nil && !opts.PropagateError {
		t.Fatal(err)
	}
	return c, err
}

func newCluster(t *testing.T, opts *MakeClusterOpts) (*Cluster, error) {
	c := &Cluster{
		t:        t,
		opts:     *opts,
		conf:     fastConfig(),
		longstop: cmp.Or(opts.LongstopTimeout, defaultLongstop),
		network:  opts.Network,
		seeds:    rand.New(rand.NewPCG(opts.Seed, 1)),
	}
	if opts.Conf != nil {
		c.conf = *opts.Conf
	}
	if c.network == nil {
		c.network = NewNetwork(opts.Seed)
	}
	if err := opts.validate(); err != nil {
		return c, err
	}
	// Registered last, so that it runs first: the servers stop before their directories are
	// removed.
	defer t.Cleanup(c.end)

	var all raft.Configuration
	for range opts.Peers {
		n, err := c.newNode()
		if err != nil {
			return c, err
		}
		all.Servers = append(all.Servers, raft.Server{Suffrage: raft.Voter, ID: n.id, Address: n.addr})
	}
	for _, n := range c.nodes {
		if err := n.begin(all); err != nil {
			c.Close()
			return c, fmt.Errorf("server %s: %w", n.id, err)
		}
	}
	return c, nil
}

func (o *MakeClusterOpts) validate() error {
	switch {
	case o.MonotonicLogs && o.CommitTrackingLogs:
		return errors.New("MonotonicLogs and CommitTrackingLogs are mutually exclusive")
	case o.MakeDisk != nil && (o.MonotonicLogs || o.CommitTrackingLogs):
		return errors.New("MakeDisk cannot be combined with MonotonicLogs or CommitTrackingLogs")
	default:
		return nil
	}
}

// fastConfig returns the default configuration of a test cluster, which has short timeouts.
func fastConfig() raft.Config {
	conf := raft.DefaultConfig()
	conf.HeartbeatTimeout = 200 * time.Millisecond
	conf.ElectionTimeout = 200 * time.Millisecond
	conf.LeaderLeaseTimeout = 200 * time.Millisecond
	conf.CommitTimeout = 5 * time.Millisecond
	return *conf
}

// newNode makes one more server, which does not run yet.
func (c *Cluster) newNode() (*Node, error) {
	c.t.Helper()
	conf := c.conf
	n := &Node{cluster: c, conf: &conf}
	n.addr, conf.LocalID = c.newName()
	if conf.ProtocolVersion < 3 {
		// Older protocol versions require the ID to be the address.
		conf.LocalID = raft.ServerID(n.addr)
	}
	if c.opts.Configure != nil {
		c.opts.Configure(&conf)
	}
	n.id = conf.LocalID
	if conf.Logger == nil && conf.LogOutput == nil {
		conf.Logger = newTestLogger(c.t, string(n.id), conf.LogLevel)
	}
	disk, err := c.newDisk(n.id)
	if err != nil {
		return nil, fmt.Errorf("disk of server %s: %w", n.id, err)
	}
	n.disk = disk
	c.mu.Lock()
	defer c.mu.Unlock()
	c.nodes = append(c.nodes, n)
	return n, nil
}

func (c *Cluster) newName() (raft.ServerAddress, raft.ServerID) {
	c.made++
	if c.opts.Seed != 0 {
		return raft.ServerAddress(fmt.Sprintf("addr-%d", c.made)), raft.ServerID(fmt.Sprintf("server-%d", c.made))
	}
	addr := raft.NewInmemAddr()
	return addr, raft.ServerID("server-" + addr)
}

func (c *Cluster) newDisk(id raft.ServerID) (*Disk, error) {
	if c.opts.MakeDisk != nil {
		return c.opts.MakeDisk(id)
	}
	logs, stable := newStores(&c.opts)
	_, snaps := FileSnapTest(c.t)
	return NewDisk(logs, stable, snaps, c.seeds.Uint64()), nil
}

func newFSM(opts *MakeClusterOpts) raft.FSM {
	switch {
	case opts.MakeFSMFunc != nil:
		return opts.MakeFSMFunc()
	case opts.ConfigStoreFSM:
		return &MockFSMConfigStore{FSM: &MockFSM{}}
	default:
		return &MockFSM{}
	}
}

func newStores(opts *MakeClusterOpts) (raft.LogStore, raft.StableStore) {
	switch {
	case opts.CommitTrackingLogs:
		store := raft.NewInmemCommitTrackingStore()
		return store, store
	case opts.MonotonicLogs:
		return &MockMonotonicLogStore{}, raft.NewInmemStore()
	default:
		store := raft.NewInmemStore()
		return store, store
	}
}

// FileSnapTest returns a new directory, and a snapshot store that keeps three snapshots there. The
// directory is removed when the test ends.
func FileSnapTest(t *testing.T) (string, *raft.FileSnapshotStore) {
	t.Helper()
	dir := t.TempDir()
	store, err := raft.NewFileSnapshotStoreWithLogger(dir, 3, newTestLogger(t, "snapshots", "INFO"))
	if err != nil {
		t.Fatal(err)
	}
	return dir, store
}

// Close resumes paused servers and hung disks, shuts all servers down and waits for them. It is
// called automatically when the test ends, and may be called more than once.
func (c *Cluster) Close() {
	c.t.Helper()
	futures := c.takeEnding()
	for _, n := range c.Nodes() {
		n.free()
		if r := n.Raft(); r != nil {
			futures = append(futures, r.Shutdown())
		}
	}
	if err := c.await(allOf(futures)); err != nil {
		c.Failf("shutdown: %v", err)
	}
}

// end is the test's cleanup: it closes the cluster and then all FSMs.
func (c *Cluster) end() {
	c.t.Helper()
	c.Close()
	for _, fsm := range c.takeFSMs() {
		if err := closeAgain(fsm); err != nil {
			c.t.Logf("Close of an FSM: %v", err)
		}
	}
}

// takeFSMs returns the FSMs that still need closing, and clears the list.
func (c *Cluster) takeFSMs() []io.Closer {
	c.mu.Lock()
	defer c.mu.Unlock()
	open := c.open
	c.open = nil
	return open
}

// closeAgain closes an FSM that the test may have closed already. If the second Close panics, the
// panic becomes an error.
func closeAgain(fsm io.Closer) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("panic: %v", p)
		}
	}()
	return fsm.Close()
}

// takeEnding returns the pending shutdowns of crashed servers, and clears the list.
func (c *Cluster) takeEnding() []raft.Future {
	c.mu.Lock()
	defer c.mu.Unlock()
	ending := c.ending
	c.ending = nil
	return ending
}

// allOf is a future that waits for several futures and joins their errors.
type allOf []raft.Future

func (a allOf) Error() error {
	var errs []error
	for _, f := range a {
		errs = append(errs, f.Error())
	}
	return errors.Join(errs...)
}

// Nodes returns all servers in the order of their creation, including those that are down.
func (c *Cluster) Nodes() []*Node {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.nodes)
}

// Node returns the server with the given ID, or nil if there is none.
func (c *Cluster) Node(id raft.ServerID) *Node {
	for _, n := range c.Nodes() {
		if n.id == id {
			return n
		}
	}
	return nil
}

// AddNode starts a new server that is connected to the others but has no configuration. It fails
// the test if the server does not start.
func (c *Cluster) AddNode() *Node {
	c.t.Helper()
	// Registered last, so that the servers stop before their directories are removed.
	defer c.t.Cleanup(c.end)
	n, err := c.newNode()
	if err == nil {
		err = n.Start()
	}
	if err != nil {
		c.FailNowf("adding a server: %v", err)
	}
	return n
}

// Merge moves the servers of other into c, and joins the two networks. The two groups stay
// partitioned until [Cluster.FullyConnect] is called. Merge fails the test if an address occurs in
// both clusters.
func (c *Cluster) Merge(other *Cluster) {
	c.t.Helper()
	if err := c.network.merge(other.network); err != nil {
		c.FailNowf("merging clusters: %v", err)
	}
	moved := other.Nodes()
	other.mu.Lock()
	other.nodes = nil
	other.mu.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.nodes = append(c.nodes, moved...)
}

// RemoveServer makes c forget a server: the cluster's helpers no longer check it or shut it down.
// The Raft configuration does not change.
func (c *Cluster) RemoveServer(id raft.ServerID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.nodes = slices.DeleteFunc(c.nodes, func(n *Node) bool { return n.id == id })
}

// IndexOf returns the position of r's server in [Cluster.Nodes], or -1 if r is not a running server
// of this cluster.
func (c *Cluster) IndexOf(r *raft.Raft) int {
	return slices.IndexFunc(c.Nodes(), func(n *Node) bool { return r != nil && n.Raft() == r })
}

// Failf logs a formatted message and marks the test as failed. The test continues.
func (c *Cluster) Failf(format string, args ...any) {
	c.t.Helper()
	c.t.Errorf(format, args...)
}

// FailNowf logs a formatted message, marks the test as failed and ends it at once.
func (c *Cluster) FailNowf(format string, args ...any) {
	c.t.Helper()
	c.t.Fatalf(format, args...)
}
