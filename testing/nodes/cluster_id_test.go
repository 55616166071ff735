package nodes

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file tests the cluster ID (R38): servers of other clusters are refused, and the cluster's
// own members never are.

// withoutClusterKey is a disk that refuses to read the cluster ID. A server on it behaves like
// an older version: its messages carry no cluster ID, and the stored ID stays unchanged.
type withoutClusterKey struct{ *disk }

func (d withoutClusterKey) Get(key []byte) ([]byte, error) {
	if string(key) == "Cluster" {
		return nil, errors.New("unknown key")
	}
	return d.disk.Get(key)
}

// SetsAllOf tells the node that it may still call the wrapped disk's SetAll.
func (d withoutClusterKey) SetsAllOf() raft.StableStore { return d }

// restartAs restarts servers, as an older version if isOld is set and otherwise as this
// version.
func restartAs(isOld bool, servers ...*node) {
	for _, n := range servers {
		if n.up {
			n.stop()
		}
		n.isOld = isOld
		n.start()
	}
}

func startsOld(n *node) { n.isOld = true }

// agreedID waits until all running servers, except those of an older version, have the same cluster
// ID and have applied a new write. It returns the cluster ID.
func (c *cluster) agreedID() (id raft.ClusterID) {
	c.t.Helper()
	c.wait("one cluster ID", func() bool {
		current := slices.DeleteFunc(c.running(), func(n *node) bool { return n.isOld })
		id = current[0].Status().Cluster
		return id != 0 && !slices.ContainsFunc(current, func(n *node) bool { return n.Status().Cluster != id })
	})
	c.settle()
	return id
}

// settle waits until all running servers have applied a new write.
func (c *cluster) settle() {
	c.t.Helper()
	c.wait("a write", func() bool { return outcome(c.leader().Apply([]byte("x"), 0)) == nil })
	c.converge()
}

func (c *cluster) expectID(want raft.ClusterID) {
	c.t.Helper()
	if id := c.agreedID(); id != want {
		c.t.Errorf("the cluster ID is %v, want %v", id, want)
	}
}

// neighbour returns a second cluster on the same network, with the same server IDs and other
// addresses. Its servers are not running.
func (c *cluster) neighbour(size int) *cluster {
	other := &cluster{t: c.t, opts: options{size: size}, net: c.net, history: &history{commands: map[uint64]string{}}}
	for range size {
		other.add().addr += "-other"
	}
	c.t.Cleanup(other.end)
	return other
}

func (c *cluster) bootstrapAll() {
	for _, n := range c.nodes {
		n.bootstrap(c.configuration())
		n.start()
	}
}

func (c *cluster) stopAll() {
	for _, n := range c.running() {
		n.stop()
	}
}

// age transfers the leadership several times, which raises the term as in a long-lived
// cluster.
func (c *cluster) age() {
	for range 4 {
		c.must(c.leader().LeadershipTransfer())
	}
}

func members(servers ...*node) (config raft.Configuration) {
	for _, n := range servers {
		config.Servers = append(config.Servers, raft.Server{ID: n.id, Address: n.addr})
	}
	return config
}

// recoverWith runs RecoverCluster on a stopped server, with an FSM or without one.
func (n *node) recoverWith(hasFSM bool, config raft.Configuration) {
	n.c.t.Helper()
	var fsm raft.FSM
	if hasFSM {
		fsm = &journal{id: n.id, history: n.c.history}
	}
	if err := raft.RecoverCluster(n.conf, fsm, n.logs, n.disk, n.snaps, n.c.net.Join(n.addr), config); err != nil {
		n.c.t.Fatal(err)
	}
}

func (n *node) joinCluster(servers ...*node) {
	n.c.t.Helper()
	var list []raft.ServerAddress
	for _, s := range servers {
		list = append(list, s.addr)
	}
	if err := raft.JoinCluster(n.conf, n.logs, n.disk, n.snaps, n.c.net.Join(n.addr), list); err != nil {
		n.c.t.Fatal(err)
	}
	n.start()
}

func TestClusterIDBindsWithTheFirstCommit(t *testing.T) {
	bubble(t, options{latency: time.Millisecond, sync: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead := c.leader()
		if lead.apply("a"); lead.Status().Cluster == 0 {
			t.Error("the leader has acknowledged a write without an ID")
		}
		id := c.agreedID()
		c.age()
		c.stopAll()
		for _, n := range c.nodes {
			if n.start(); n.Status().Cluster != id {
				t.Errorf("%s starts with the ID %v, want %v", n.id, n.Status().Cluster, id)
			}
		}
	})
}

func TestClusterIDComesWithTheFoundingAndTheAdmission(t *testing.T) {
	bubble(t, options{size: 1}, func(t *testing.T, first *cluster) {
		c := first.neighbour(4)
		c.heartbeatsOnly()
		for _, n := range c.nodes[:3] {
			n.joinCluster(c.nodes[:3]...)
		}
		c.wait("an ID before any entry", func() bool { return c.nodes[2].Status().Cluster != 0 })
		c.net.Intercept(func(m rafttest.Message) error {
			if _, ok := m.Request.(*raft.AppendEntriesRequest); ok && m.To == c.nodes[3].addr {
				return errors.New("not now")
			}
			return nil
		})
		id := c.agreedID()
		c.nodes[3].joinCluster(c.nodes...)
		c.wait("the ID of the admission", func() bool { return c.nodes[3].Status().Cluster == id })
	})
}

func TestForeignDiskStaysApart(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		other := c.neighbour(3)
		other.bootstrapAll()
		other.age()
		other.agreedID()
		other.stopAll()
		id, n := c.agreedID(), c.nodes[2]
		n.stop()
		stranger := other.nodes[2]
		stranger.addr = n.addr
		stranger.start()
		last := stranger.LastIndex()
		c.leader().restart()
		c.expectID(id)
		time.Sleep(time.Minute)
		if s := stranger.Status(); s.LastIndex != last || s.Leader.ID != "" {
			t.Errorf("the foreign server follows %q, and its last index went from %d to %d; want it to stay apart", s.Leader.ID, last, s.LastIndex)
		}
		lead := c.leader()
		if text := lead.Status().Members[2].Replication.LastError; !strings.Contains(text, "belongs to another cluster") || !strings.Contains(text, "ClusterIDDisabled") {
			t.Errorf("the leader reports %q", text)
		}
		c.others(lead)[0].stop()
		c.want(lead.Apply([]byte("with the stranger alone"), 0), raft.ErrLeadershipLost)
	})
}

func TestNewServerRefusesANeighbourBeforeItsFirstElection(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		c.agreedID()
		_, followers := c.split()
		followers[0].stop()
		other := c.neighbour(3)
		other.nodes[slices.Index(c.nodes, followers[0])].addr = followers[0].addr
		other.bootstrapAll()
		time.Sleep(time.Minute)
		if got := other.converge(); len(got) > 0 || other.agreedID() == c.agreedID() {
			t.Errorf("the new cluster has applied %q, or taken its neighbour's ID", got)
		}
	})
}

func TestUpgradedLeaderDoesNotAdoptANeighboursID(t *testing.T) {
	bubble(t, options{prepare: startsOld}, func(t *testing.T, c *cluster) {
		c.age()
		c.stopAll()
		other := c.neighbour(3)
		other.nodes[2].addr = c.nodes[2].addr
		other.bootstrapAll()
		id := other.agreedID()
		restartAs(false, c.nodes[:2]...)
		if c.agreedID() == id {
			t.Error("two clusters have one ID")
		}
		other.expectID(id)
	})
}

func TestRecoveryShutsOldServersOut(t *testing.T) {
	for _, isOld := range []bool{false, true} {
		t.Run(fmt.Sprintf("old=%v", isOld), func(t *testing.T) {
			bubble(t, options{prepare: func(n *node) { n.isOld = isOld }}, func(t *testing.T, c *cluster) {
				c.settle()
				c.stopAll()
				a := c.nodes[0]
				a.recoverWith(false, members(a))
				restartAs(false, a)
				id, term := c.agreedID(), a.CurrentTerm()
				restartAs(isOld, c.nodes[1:]...)
				time.Sleep(time.Minute)
				if s := a.Status(); s.Cluster != id || s.Term != term || s.Role != raft.RoleLeader || c.nodes[1].CurrentTerm() >= term {
					t.Errorf("the old servers have reached the recovered one: %+v", s)
				}
			})
		})
	}
}

func TestRecoveredServerTakesAnOldOneBackOnlyByAddVoter(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		former := c.agreedID()
		c.stopAll()
		a, b := c.nodes[0], c.nodes[1]
		a.recoverWith(false, members(a))
		a.start()
		id := c.agreedID()
		b.start()
		if err := a.join(b, time.Minute); id == former || !errors.Is(err, raft.ErrNoEffect) {
			t.Fatalf("the ID went from %v to %v; AddServer: %v", former, id, err)
		}
		c.must(a.AddVoter(b.id, b.addr, 0, 0))
		c.expectID(id)

		other := c.neighbour(3)
		other.bootstrapAll()
		foreign := other.agreedID()
		c.must(a.AddNonvoter("n3", other.nodes[2].addr, 0, 0))
		time.Sleep(time.Minute)
		other.expectID(foreign)
	})
}

func TestSurvivorsAreRecoveredTogether(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		a, b, leftOut := c.nodes[0], c.nodes[1], c.nodes[2]
		recoverBoth := func() {
			for _, n := range []*node{a, b} {
				n.recoverWith(true, members(a, b))
				n.start()
			}
		}
		id := c.agreedID()
		c.stopAll()
		recoverBoth()
		c.expectID(id)
		leftOut.start()
		c.must(c.leaderOf(a, b).AddVoter(leftOut.id, leftOut.addr, 0, 0))
		c.expectID(id)

		c.stopAll()
		a.recoverWith(false, members(a)) // now the two servers have different cluster IDs
		recoverBoth()
		time.Sleep(time.Minute)
		if a.leader() != "" || b.leader() != "" {
			t.Error("servers with snapshots have accepted another cluster ID")
		}
		b.renew()
		c.agreedID()
	})
}

func TestSnapshotSeedsANewCluster(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		id := c.agreedID()
		for _, n := range c.nodes {
			c.must(n.Snapshot())
		}
		c.stopAll()
		for _, n := range c.nodes {
			snaps := n.snaps
			n.wipe()
			n.snaps = snaps
			n.start()
		}
		if c.agreedID() == id {
			t.Error("the new cluster has taken the old cluster's ID from the snapshot")
		}
	})
}

func TestServersInMemoryWaitForTheLastHolderOfTheID(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		id := c.agreedID()
		c.nodes[2].stop()
		for _, n := range c.nodes[:2] {
			c.must(n.Snapshot())
			n.stop()
			snaps := n.snaps
			n.wipe()
			n.snaps = snaps
		}
		restartAs(false, c.nodes[:2]...)
		c.age()
		time.Sleep(time.Minute)
		c.settle()
		c.nodes[2].start()
		c.expectID(id)
	})
}

func TestUpgradeWithADeadMember(t *testing.T) {
	bubble(t, options{prepare: startsOld}, func(t *testing.T, c *cluster) {
		c.settle()
		c.nodes[2].stop()
		restartAs(false, c.nodes[0])
		c.settle()
		restartAs(false, c.nodes[1])
		id := c.agreedID()
		restartAs(true, c.nodes[2])
		c.settle()
		restartAs(false, c.nodes[2])
		c.expectID(id)
	})
}

func TestDowngradeAndUpgradeKeepTheID(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		id := c.agreedID()
		for _, isOld := range []bool{true, false} {
			for _, n := range c.nodes {
				restartAs(isOld, n)
				c.settle()
			}
		}
		c.expectID(id)
	})
}

func TestLastHolderOfAnIDIsUpgradedLast(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		c.agreedID()
		c.stopAll()
		restartAs(true, c.nodes...)
		for _, n := range c.nodes[:2] {
			c.settle()
			n.stop()
			n.wipe()
			n.start()
			c.settle()
			c.wait("the new disk's vote", func() bool { return c.leader().suffrage(n.id) == "Voter" })
		}
		c.settle()
		c.nodes[2].stop()
		restartAs(false, c.nodes[:2]...)
		id := c.agreedID()
		restartAs(false, c.nodes[2])
		c.expectID(id)
	})
}

func TestClusterIDDisabledLetsARefusedMemberIn(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		c.agreedID()
		last := c.nodes[2]
		last.stop()
		// Erases the cluster ID on two servers, as an older version would.
		for _, n := range c.nodes[:2] {
			n.stop()
			if err := n.disk.Set([]byte("Cluster"), nil); err != nil {
				t.Fatal(err)
			}
			n.start()
		}
		id := c.agreedID()
		last.start()
		time.Sleep(time.Minute)
		if s := last.Status(); s.Cluster == id || s.Leader.ID != "" {
			t.Fatalf("the member is not refused: %+v", s)
		}
		last.conf.ClusterIDDisabled = true
		last.restart()
		c.settle()
		last.conf.ClusterIDDisabled = false
		last.restart()
		c.expectID(id)
	})
}

// Two servers each start as a single-server cluster. The first server then tries to add the second
// to its cluster.
func TestServersThatBeganAloneMerge(t *testing.T) {
	need.Slow(t)
	begin := map[string]func(*node){
		"BootstrapCluster": func(n *node) { n.bootstrap(members(n)); n.start() },
		"JoinCluster":      func(n *node) { n.joinCluster(n) },
	}
	for how, begin := range begin {
		for _, tt := range []struct {
			name          string
			restarts      int // how often the first server restarts; each restart raises its term
			first, second []string
			addEachOther  bool
			merges        bool
		}{
			{name: "without commands", merges: true},
			{name: "the first has commands", first: []string{"a", "b"}, merges: true},
			{name: "the first has a later term", restarts: 2, first: []string{"a"}, merges: true},
			{name: "each adds the other", restarts: 2, first: []string{"a"}, addEachOther: true, merges: true},
			{name: "equal commands", first: []string{"a", "b"}, second: []string{"a"}, merges: true},
			{name: "the second has its own command", first: []string{"a"}, second: []string{"b"}},
			{name: "the second has a command and an earlier term", restarts: 2, second: []string{"b"}},
		} {
			t.Run(how+"/"+tt.name, func(t *testing.T) {
				bubble(t, options{size: 1}, func(t *testing.T, unused *cluster) {
					one, two := unused.neighbour(1), unused.neighbour(2)
					a, b := one.nodes[0], two.nodes[1]
					begin(a)
					begin(b)
					for range tt.restarts {
						one.leader().restart()
					}
					one.leader().apply(tt.first...)
					two.leader().apply(tt.second...)
					time.Sleep(time.Second)
					id, own := a.Status().Cluster, b.Status().Cluster
					if tt.addEachOther {
						two.must(b.AddVoter(a.id, a.addr, 0, 0))
					}
					one.must(a.AddVoter(b.id, b.addr, 0, 0))
					time.Sleep(time.Minute)
					want, commands := own, tt.second
					if tt.merges {
						want, commands = id, tt.first
					}
					if got := b.Status().Cluster; id == own || got != want || !slices.Equal(b.fsm.list(), commands) {
						t.Errorf("the second server has the ID %v and %q, want %v and %q", got, b.fsm.list(), want, commands)
					}
				})
			})
		}
	}
}

func TestAskingOneselfToBeAddedFails(t *testing.T) {
	bubble(t, options{size: 1}, func(t *testing.T, c *cluster) {
		n := c.add()
		n.start()
		if err := raft.AskToBeAdded(t.Context(), c.net.Join("addr-asker"), n.addr, n.id, n.addr); !errors.Is(err, raft.ErrNoEffect) {
			t.Errorf("got %v, want a refusal", err)
		}
	})
}

// TimeoutNow carries no cluster ID, and a server of another cluster may have the same server ID as
// the leader. A follower therefore tells the two apart by the sender's address.
func TestNeighboursTimeoutNowIsIgnored(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		term := lead.CurrentTerm()
		req := &raft.TimeoutNowRequest{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(lead.id), Addr: []byte("addr-other")}
		if err := c.net.Join("addr-other").TimeoutNow(followers[0].id, followers[0].addr, req, new(raft.TimeoutNowResponse)); err != nil {
			t.Fatal(err)
		}
		if c.settle(); lead.CurrentTerm() != term {
			t.Errorf("the term went from %d to %d", term, lead.CurrentTerm())
		}
	})
}
