package nodes

import (
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
)

// This file has the code of docs/guides/discovery.md, and tests it.

// A Peer is a server as gossip shows it.
type Peer struct {
	ID      raft.ServerID
	Address raft.ServerAddress
	Retired bool // an operator has taken it out for good
}

// hasLog asks the peer itself, because gossip may be older than the loss of a disk.
func hasLog(trans raft.Transport, self raft.ServerID, p Peer) bool {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	there, err := raft.AskIdentity(ctx, trans, self, p.Address)
	return err == nil && there.ID == p.ID && !there.Empty
}

// joinList returns the list for raft.JoinCluster, or nil if the server must wait and call it again.
// stored comes from raft.GetConfiguration, and waited is the time since the first call.
func joinList(trans raft.Transport, self raft.ServerID, stored raft.Configuration, waited time.Duration, others []Peer, initial []raft.ServerID) []raft.ServerAddress {
	all, present := []raft.ServerAddress{trans.LocalAddr()}, []raft.ServerAddress{trans.LocalAddr()}
	mustAskToMove := len(stored.Servers) > 1 && slices.ContainsFunc(stored.Servers, func(s raft.Server) bool {
		return s.ID == self && s.Address != trans.LocalAddr()
	})
	mayStart := len(stored.Servers) > 0 && (!mustAskToMove || waited > time.Minute)
	for _, p := range others {
		if !p.Retired {
			all = append(all, p.Address)
			mayStart = mayStart || hasLog(trans, self, p)
		}
		if slices.Contains(initial, p.ID) {
			present = append(present, p.Address)
		}
	}
	switch {
	case mayStart:
		return all
	case slices.Contains(initial, self) && len(present) == len(initial):
		return present
	}
	return nil
}

// reconcile runs on every server until its node stops. Only the leader acts.
func reconcile(r *raft.Raft, trans raft.Transport, peers func() []Peer) {
	for {
		select {
		case <-r.Done():
			return
		case <-time.After(time.Second):
		}
		for _, p := range peers() {
			if err := reconcilePeer(r, trans, p); err != nil {
				log.Printf("the membership of %s is not settled: %v", p.ID, err)
			}
		}
	}
}

func reconcilePeer(r *raft.Raft, trans raft.Transport, p Peer) error {
	own := r.Status()
	isMember := slices.ContainsFunc(own.Members, func(m raft.Member) bool { return m.ID == p.ID })
	switch {
	case own.Role != raft.RoleLeader:
	case isMember && p.Retired:
		return r.RemoveServer(p.ID, 0, 0).Error()
	case !isMember && !p.Retired && hasLog(trans, own.ID, p): // a former member; an empty server joins by itself
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		return r.AddServer(ctx, p.ID, p.Address)
	}
	return nil
}

// gossip runs the servers of a cluster as the manual says. Each server learns of each other one at
// a random time.
type gossip struct {
	*cluster
	rng     *rand.Rand
	initial []raft.ServerID

	mu      sync.Mutex
	retired map[*node]bool

	firstTries map[*node]time.Time // of the servers that wait
}

// gossipBubble runs a test on servers that have not been started, and whose first three may found.
func gossipBubble(t *testing.T, servers int, seed uint64, test func(t *testing.T, g *gossip)) {
	bubble(t, options{isEmpty: true, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		g := &gossip{cluster: c, rng: rand.New(rand.NewPCG(seed, 0)), initial: []raft.ServerID{"n1", "n2", "n3"}, retired: map[*node]bool{}}
		g.firstTries = map[*node]time.Time{}
		for range servers {
			c.add()
		}
		test(t, g)
	})
}

func (g *gossip) peers(nodes ...*node) (peers []Peer) {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, n := range nodes {
		peers = append(peers, Peer{n.id, n.addr, g.retired[n]})
	}
	return peers
}

func (g *gossip) setRetired(n *node, isRetired bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.retired[n] = isRetired
}

// tryToStart starts a server if the others that it knows suffice.
func (g *gossip) tryToStart(n *node, known ...*node) bool {
	trans := g.net.Join(n.addr)
	stored, err := raft.GetConfiguration(n.conf, nil, n.logs, n.disk, n.snaps, trans)
	if err != nil {
		g.t.Fatal(err)
	}
	if g.firstTries[n].IsZero() {
		g.firstTries[n] = time.Now()
	}
	list := joinList(trans, n.id, stored, time.Since(g.firstTries[n]), g.peers(known...), g.initial)
	if list == nil {
		return false
	}
	delete(g.firstTries, n)
	if err := raft.JoinCluster(n.conf, n.logs, n.disk, n.snaps, trans, list); err != nil {
		g.t.Fatal(err)
	}
	// Otherwise start would give a server that has moved a list of all servers.
	n.listed = func() []*node {
		return slices.DeleteFunc(slices.Clone(known), func(s *node) bool { return !slices.Contains(list, s.addr) })
	}
	n.wire = func(own raft.Transport) raft.Transport { trans = own; return own }
	n.start()
	go reconcile(n.Raft, trans, func() []Peer { return g.peers(g.nodes...) })
	return true
}

// startAll lets the stopped servers learn of the others in a random order, until all have started.
func (g *gossip) startAll() {
	known := map[*node][]*node{}
	for round := 0; len(g.running()) < len(g.nodes); round++ {
		time.Sleep(50 * time.Millisecond)
		if round > 2000 {
			g.t.Fatalf("only %d servers have started", len(g.running()))
		}
		n, other := g.nodes[g.rng.IntN(len(g.nodes))], g.nodes[g.rng.IntN(len(g.nodes))]
		if other != n && !slices.Contains(known[n], other) {
			known[n] = append(known[n], other)
		}
		if !n.up {
			g.tryToStart(n, known[n]...)
		}
	}
}

// awaitVoters waits until each of the given servers lists exactly them, as voters.
func (g *gossip) awaitVoters(voters ...*node) {
	g.t.Helper()
	g.wait(fmt.Sprint(len(voters), " voters"), func() bool {
		return !slices.ContainsFunc(voters, func(n *node) bool {
			lacksVote := func(v *node) bool { return n.suffrage(v.id) != "Voter" }
			return len(n.Status().Members) != len(voters) || slices.ContainsFunc(voters, lacksVote)
		})
	})
}

// More servers than initial members form one cluster, in whatever order they learn of each other.
func TestDiscoveryFoundsOneCluster(t *testing.T) {
	for seed := range need.Size[uint64](3, 9) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			gossipBubble(t, 5+int(seed%3), seed, func(t *testing.T, g *gossip) {
				g.startAll()
				g.awaitVoters(g.nodes...)
				g.leader().apply("a")
				g.expect("a")
			})
		})
	}
}

// A majority with its logs starts without gossip. A server that has lost its disk waits for a
// member, and founds nothing.
func TestDiscoveryAtLaterStarts(t *testing.T) {
	gossipBubble(t, 5, 1, func(t *testing.T, g *gossip) {
		g.startAll()
		g.awaitVoters(g.nodes...)
		g.leader().apply("a")
		g.expect("a")
		for _, n := range g.nodes {
			n.stop()
		}
		g.initial = nil
		g.nodes[0].wipe()
		g.nodes[1].wipe()
		if g.tryToStart(g.nodes[0], g.nodes[1]) {
			t.Fatal("an empty server has started, although it knows no member")
		}
		for _, n := range g.nodes[2:] {
			if !g.tryToStart(n) {
				t.Fatalf("%s has a log, and waits for gossip", n.id)
			}
		}
		g.leader().apply("b")
		g.startAll()
		g.awaitVoters(g.nodes...)
		g.expect("a", "b")
	})
}

func (g *gossip) setAddress(n *node, address raft.ServerAddress) {
	g.mu.Lock()
	defer g.mu.Unlock()
	n.addr = address
}

// A server at a new address waits until it knows a running member, and is then moved.
func TestDiscoveryMovesAServerThatStartsBeforeGossip(t *testing.T) {
	gossipBubble(t, 3, 1, func(t *testing.T, g *gossip) {
		g.startAll()
		g.awaitVoters(g.nodes...)
		g.leader().apply("a")
		g.expect("a")
		g.initial = nil
		for i, n := range g.nodes {
			n.stop()
			g.setAddress(n, n.addr+"-moved")
			if g.tryToStart(n) {
				t.Fatalf("%s has started with nobody to ask for its move", n.id)
			}
			peer := g.nodes[(i+1)%3]
			if !g.tryToStart(n, peer) {
				t.Fatalf("%s waits, although it knows a member", n.id)
			}
			g.wait("the move", func() bool { return !slices.ContainsFunc(g.nodes, func(s *node) bool { return !s.votesAt(n) }) })
		}
		g.leader().apply("b")
		g.expect("a", "b")
	})
}

// Servers that have all moved find no running member. They start all the same in the end.
func TestDiscoveryWhenAllHaveMoved(t *testing.T) {
	gossipBubble(t, 3, 1, func(t *testing.T, g *gossip) {
		g.startAll()
		g.leader().apply("a")
		g.expect("a")
		g.initial = nil
		for _, n := range g.nodes {
			n.stop()
			g.setAddress(n, n.addr+"-moved")
		}
		g.startAll()
	})
}

// The only member has nobody to wait for.
func TestDiscoveryStartsTheOnlyMemberAtANewAddress(t *testing.T) {
	gossipBubble(t, 1, 1, func(t *testing.T, g *gossip) {
		n := g.nodes[0]
		g.initial = []raft.ServerID{n.id}
		g.startAll()
		g.leader().apply("a")
		g.initial = nil
		n.stop()
		g.setAddress(n, n.addr+"-moved")
		if !g.tryToStart(n) {
			t.Fatal("the only member waits for gossip")
		}
		g.leader().apply("b")
		g.expect("a", "b")
	})
}

// A recovered server has a snapshot and no entry. It starts alone, and the others join it empty.
func TestDiscoveryAfterARecovery(t *testing.T) {
	gossipBubble(t, 3, 1, func(t *testing.T, g *gossip) {
		g.startAll()
		g.leader().apply("a")
		g.expect("a")
		for _, n := range g.nodes {
			n.stop()
		}
		g.initial = nil
		g.nodes[1].wipe()
		g.nodes[2].wipe()
		n := g.nodes[0]
		alone := raft.Configuration{Servers: []raft.Server{{ID: n.id, Address: n.addr}}}
		if err := raft.RecoverCluster(n.conf, &journal{id: n.id, history: g.history}, n.logs, n.disk, n.snaps, g.net.Join(n.addr), alone); err != nil {
			t.Fatal(err)
		}
		g.startAll()
		g.awaitVoters(g.nodes...)
		g.expect("a")
	})
}

// The loop keeps a silent server, removes retired ones, and takes a former member back.
func TestDiscoveryReconcilesMembers(t *testing.T) {
	gossipBubble(t, 5, 1, func(t *testing.T, g *gossip) {
		g.startAll()
		g.awaitVoters(g.nodes...)
		leader, followers := g.split()
		followers[0].stop()
		time.Sleep(patience)
		if got := leader.suffrage(followers[0].id); got != "Voter" {
			t.Fatalf("the silent server is %q, want a voter", got)
		}
		g.setRetired(followers[0], true)
		g.setRetired(leader, true)
		g.awaitVoters(followers[1:]...)
		leader.stop()
		g.leader().apply("a")

		g.setRetired(followers[0], false)
		g.tryToStart(followers[0])
		g.awaitVoters(followers...)
		g.expect("a")
	})
}
