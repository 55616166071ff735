package nodes

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file tests that a member of a larger cluster never leads as its own only voter, and that a
// real sole voter does (R43).

// fieldless is a transport that drops the added fields of AppendEntries. Its leader looks like one
// of hashicorp/raft, and corrects no list of voters.
type fieldless struct{ raft.Transport }

func dropAddedFields(n *node) {
	n.wire = func(t raft.Transport) raft.Transport { return fieldless{t} }
}

func (fieldless) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

func (f fieldless) AppendEntries(id raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	plain := *req
	plain.Capabilities, plain.Cluster = 0, 0
	err := f.Transport.AppendEntries(id, to, &plain, resp)
	resp.Capabilities, resp.Cluster = 0, 0
	return err
}

// customSnapshots hides the type of a store.
type customSnapshots struct{ raft.SnapshotStore }

// renew starts a server on a new disk, bootstrapped with the given servers unless there are none.
func (n *node) renew(list ...*node) {
	n.stop()
	if n.wipe(); n.c.opts.prepare != nil {
		n.c.opts.prepare(n)
	}
	if len(list) > 0 {
		n.bootstrap(members(list...))
	}
	n.start()
}

// reports reports whether a server's status lists a condition for the given server.
func (n *node) reports(of *node, condition string) bool {
	return slices.ContainsFunc(n.Status().Problems, func(p raft.Problem) bool { return p.Server == of.id && p.Condition == condition })
}

// expectNeverAlone isolates a sole voter. It must not campaign, before or after restarts.
func (n *node) expectNeverAlone() {
	n.c.t.Helper()
	n.c.isolate(n)
	term := n.CurrentTerm()
	for restarts := range 3 {
		if time.Sleep(15 * time.Second); n.CurrentTerm() != term || !n.reports(n, "voters_differ") {
			n.c.t.Fatalf("after %d restarts %s is %v, with the problems %v", restarts, n.id, n.State(), n.Status().Problems)
		}
		n.restart()
	}
}

// expectLeadsAtOnce checks that a server which has just started leads after its first timeout.
func (n *node) expectLeadsAtOnce() {
	n.c.t.Helper()
	if time.Sleep(2*n.conf.HeartbeatTimeout + 10*time.Millisecond); n.State() != raft.Leader {
		n.c.t.Fatalf("%s does not lead, and has the problems %v", n.id, n.Status().Problems)
	}
	n.c.history.forget()
	n.apply("alone")
}

// recoverByOwnCode recovers a stopped server alone as rqlite does, without the StableStore.
func (n *node) recoverByOwnCode() {
	trans := n.c.net.Join(n.addr)
	plan, err := raft.PlanRecovery(n.logs, n.disk, n.snaps, trans)
	if err != nil {
		n.c.t.Fatal(err)
	}
	sink, err := n.snaps.Create(1, plan.LastIndex, plan.LastTerm, members(n), 1, trans)
	if err != nil {
		n.c.t.Fatal(err)
	}
	_, err = sink.Write(encodeJournal("recovered"))
	if err := errors.Join(err, sink.Close(), n.logs.DeleteRange(0, plan.LastIndex)); err != nil {
		n.c.t.Fatal(err)
	}
}

// refillFounder gives a sole voter two more voters and then a new disk. The server gets back some
// entries that it had as the only voter, but no later ones.
func (c *cluster) refillFounder() *node {
	founder := c.leader()
	last := founder.LastIndex()
	for range 2 {
		n := c.add()
		n.start()
		c.must(founder.AddVoter(n.id, n.addr, 0, 0))
	}
	c.converge()
	c.net.Intercept(func(m rafttest.Message) error {
		if r, ok := m.Request.(*raft.AppendEntriesRequest); ok && m.To == founder.addr && len(r.Entries) > 0 &&
			r.PrevLogEntry <= last && r.Entries[len(r.Entries)-1].Index > last {
			return errors.New("not now")
		}
		return nil
	})
	founder.renew()
	c.wait("a part of the log", func() bool { return founder.LastIndex() > 0 })
	return founder
}

func TestSoleVoterThatHasFollowedLeadsOnlyAfterARecovery(t *testing.T) {
	noTrailing := func(c *raft.Config) { c.TrailingLogs = 0 }
	customParts := func(n *node) {
		dropAddedFields(n)
		n.snaps = customSnapshots{n.snaps}
	}
	bootstrapAlone := func(c *cluster) *node {
		lead, followers := c.split()
		lead.apply("a")
		followers[0].renew(followers[0])
		c.expect("a")
		return followers[0]
	}
	histories := map[string]struct {
		options
		play func(*cluster) *node
	}{
		"bootstrapped alone": {options{prepare: dropAddedFields}, bootstrapAlone},
		"bootstrapped alone, with its own snapshot and a log in memory": {options{prepare: dropAddedFields}, func(c *cluster) *node {
			n := bootstrapAlone(c)
			c.must(n.Snapshot())
			n.logs = raft.NewInmemStore() // for the next start
			return n
		}},
		"bootstrapped alone, with its own snapshot": {options{prepare: customParts, config: noTrailing}, func(c *cluster) *node {
			n := bootstrapAlone(c)
			c.must(n.Snapshot())
			return n
		}},
		"replays the removal of the others": {options{size: 2}, func(c *cluster) *node {
			lead, followers := c.split()
			c.must(lead.RemoveServer(followers[0].id, 0, 0))
			followers[0].stop()
			lead.fill(100)
			return c.refillFounder()
		}},
		"recovered alone": {options{prepare: customParts}, func(c *cluster) *node {
			_, followers := c.split()
			c.converge()
			followers[0].stop()
			followers[0].recoverByOwnCode()
			followers[0].start()
			c.wait("a match", func() bool { return followers[0].reports(followers[0], "voters_differ") })
			return followers[0]
		}},
		"a founder with its first entries": {options{size: 1}, func(c *cluster) *node {
			c.leader().fill(100)
			return c.refillFounder()
		}},
		"a founder with its first snapshot": {options{size: 1, prepare: customParts, config: noTrailing}, func(c *cluster) *node {
			c.leader().fill(3)
			c.must(c.leader().Snapshot())
			return c.refillFounder()
		}},
		"a voter that replays the removal of the other": {options{size: 2}, func(c *cluster) *node {
			lead, followers := c.split()
			c.must(lead.RemoveServer(followers[0].id, 0, 0))
			followers[0].stop()
			lead.fill(100)
			return c.refillFounder()
		}},
	}
	recoveries := map[string]func(*node){
		"with an FSM":    func(n *node) { n.recoverWith(true, members(n)) },
		"without an FSM": func(n *node) { n.recoverWith(false, members(n)) },
		"by own code":    (*node).recoverByOwnCode,
	}
	for name, h := range histories {
		for how, recoverAlone := range recoveries {
			t.Run(name+"/"+how, func(t *testing.T) {
				h.latency = time.Millisecond
				bubble(t, h.options, func(t *testing.T, c *cluster) {
					n := h.play(c)
					for _, o := range c.others(n) {
						o.stop()
					}
					n.expectNeverAlone()
					n.stop()
					recoverAlone(n)
					n.start()
					n.expectLeadsAtOnce()
					n.restart()
					n.expectLeadsAtOnce()
				})
			})
		}
	}
}

func TestRefilledFounderLeadsOnceTheOthersAreRemoved(t *testing.T) {
	bubble(t, options{size: 1}, func(t *testing.T, c *cluster) {
		c.leader().fill(100)
		founder := c.refillFounder()
		c.net.Intercept(nil)
		c.converge()
		lead := c.leader()
		c.must(lead.RemoveServer(c.others(lead, founder)[0].id, 0, 0))
		c.must(lead.RemoveServer(lead.id, 0, 0))
		founder.restart()
		founder.expectLeadsAtOnce()
	})
}

func TestSoleVoterThatHasFollowedVotesForAServerItDoesNotList(t *testing.T) {
	bubble(t, options{prepare: dropAddedFields}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		followers[0].renew(followers[0])
		c.converge()
		lead.stop()
		c.leaderOf(followers[1]).apply("a")
	})
}

// leaveUnmarked stops all servers. It returns one whose stores are as an earlier release leaves
// them after it was bootstrapped alone and has followed: with a false first entry and no mark.
func (c *cluster) leaveUnmarked(hasElectedItself bool) *node {
	lead, followers := c.split()
	n := followers[0]
	n.renew()
	lead.apply("a")
	c.awaitID()
	c.stopAll()
	last, err := n.logs.LastIndex()
	entries := make([]*raft.Log, last)
	for i := range entries {
		entries[i] = new(raft.Log)
		err = errors.Join(err, n.logs.GetLog(uint64(i+1), entries[i]))
	}
	entries[0].Data = raft.EncodeConfiguration(members(n))
	if hasElectedItself {
		err = errors.Join(err, n.disk.Set([]byte("LastVoteCand"), []byte(n.addr)), n.disk.SetUint64([]byte("LastVoteTerm"), lead.CurrentTerm()))
	}
	if err := errors.Join(err, n.logs.DeleteRange(1, last), n.logs.StoreLogs(entries)); err != nil {
		c.t.Fatal(err)
	}
	return n
}

// startAllBut starts the other servers, and returns their leader.
func (c *cluster) startAllBut(one *node) *node {
	down := slices.DeleteFunc(slices.Clone(c.nodes), func(n *node) bool { return n == one })
	for _, n := range down {
		n.start()
	}
	return c.leaderOf(down...)
}

func TestUnmarkedSoleVoterIsHealed(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		n := c.leaveUnmarked(false)
		n.start()
		n.expectNeverAlone()
		c.startAllBut(n).apply("b")
		c.heal()
		c.expect("a", "b")
		c.expectVoters(c.nodes...)
	})
}

// Nothing tells such a server from a real sole voter. The others must lose nothing by it.
func TestUnmarkedSoleVoterThatHasElectedItselfRejoinsOnANewDisk(t *testing.T) {
	// The others lead an earlier term than the server's last, the same, or a later one.
	for ownTerms := range 2 {
		for _, isLater := range []bool{false, true} {
			bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
				n := c.leaveUnmarked(true)
				n.start()
				c.isolate(n)
				for range ownTerms + 1 {
					n.restart()
					c.must(c.leaderOf(n).Barrier(0))
				}
				if lead := c.startAllBut(n); isLater {
					lead.restart()
				}
				c.leaderOf(c.others(n)...).apply("b")
				c.heal()
				time.Sleep(10 * time.Second)
				c.leaderOf(c.others(n)...).apply("c")
				n.renew()
				c.expect("a", "b", "c")
				c.expectVoters(c.nodes...)
			})
		}
	}
}

func TestUnmarkedSoleVoterThatHasWrittenInTheOthersTermStaysApart(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		n := c.leaveUnmarked(true)
		n.start()
		n.expectLeadsAtOnce()
		n.stop()
		c.history.forget()
		late := c.nodes[(slices.Index(c.nodes, n)+1)%len(c.nodes)].conf // a split vote would give the others a later term than the server's
		late.HeartbeatTimeout, late.ElectionTimeout = 3*late.HeartbeatTimeout, 3*late.ElectionTimeout
		lead := c.startAllBut(n)
		lead.apply("b", "c")
		lead.restart()
		c.leader().apply("d")
		c.converge()
		c.history.forget()
		n.start()
		time.Sleep(10 * time.Second)
		if slices.Contains(n.fsm.list(), "d") {
			t.Errorf("%s has joined with another write in the same term: %q", n.id, n.fsm.list())
		}
	})
}

// The founder has restarted while it was alone. The snapshot of a recovery has a configuration of
// index 1, like its own first one.
func TestFormerSoleVoterFollowsARecoveredServer(t *testing.T) {
	bubble(t, options{size: 1, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		founder := c.leader()
		founder.apply("a")
		founder.restart()
		survivor, lost := c.add(), c.add()
		for _, n := range []*node{survivor, lost} {
			n.start()
			c.must(c.leaderOf(founder).AddVoter(n.id, n.addr, 0, 0))
		}
		c.converge()
		c.isolate(founder)
		c.leaderOf(survivor, lost).apply("b")
		c.converge(survivor, lost)
		survivor.stop()
		lost.stop()
		time.Sleep(time.Minute)
		c.history.forget()
		survivor.recoverWith(true, members(survivor))
		survivor.start()
		c.leaderOf(survivor).apply("c")
		c.heal()
		c.must(survivor.AddNonvoter(founder.id, founder.addr, 0, 0))
		survivor.apply("d")
		c.expect("a", "b", "c", "d")
	})
}

// The second voter takes no entries until it is admitted, so its admission must precede the
// promotion that is due (R24).
func TestSoleVoterAdmitsItsSecondVoterFirst(t *testing.T) {
	bubble(t, options{size: 1, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		lead, staging, second := c.leader(), c.add(), c.add()
		lead.apply("a")
		staging.joinCluster(lead, staging)
		c.wait("the admission", func() bool { return len(staging.fsm.list()) > 0 })
		c.must(lead.AddVoter(second.id, second.addr, 0, 0))
		time.Sleep(5 * time.Second)
		second.joinCluster(lead, staging, second)
		c.expect("a")
	})
}

// The copy is one election older than the log, so its missing vote proves nothing.
func TestSoleVoterLeadsWithAnOlderCopyOfItsStableStore(t *testing.T) {
	bubble(t, options{size: 1}, func(t *testing.T, c *cluster) {
		n, _, _ := c.settled()
		c.awaitID()
		n.stop()
		older := raft.NewInmemStore()
		for _, key := range []string{"CurrentTerm", "LastVoteTerm"} {
			number, _ := n.disk.GetUint64([]byte(key))
			older.SetUint64([]byte(key), number)
		}
		for _, key := range []string{"LastVoteCand", "LastVoteID", "Cluster"} {
			value, _ := n.disk.Get([]byte(key))
			older.Set([]byte(key), value)
		}
		n.start()
		c.leader().apply("b")
		n.stable = func(raft.StableStore) raft.StableStore { return older }
		n.restart()
		c.leader().apply("c")
		c.expect("a", "b", "c")
	})
}

// Without a cluster ID, the server only suspects that its list is false. The one other server that
// runs has an equal log, and needs its vote.
func TestUnmarkedSoleVoterHelpsToElectTheLeaderThatItAwaits(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		n := c.leaveUnmarked(false)
		other := c.nodes[(slices.Index(c.nodes, n)+1)%len(c.nodes)]
		restartAs(true, n, other)
		if c.claimant(n, other) == n {
			t.Fatalf("%s leads alone", n.id)
		}
		other.apply("b")
		c.expect("a", "b")
	})
}

// The server has voted for the other, which stops before it has reached the server as a leader.
func TestUnmarkedSoleVoterWaitsAgainAfterItHasVoted(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		n := c.leaveUnmarked(false)
		other := c.nodes[(slices.Index(c.nodes, n)+1)%len(c.nodes)]
		c.net.Intercept(func(m rafttest.Message) error {
			if _, ok := m.Request.(*raft.AppendEntriesRequest); ok {
				return errors.New("not now")
			}
			return nil
		})
		restartAs(true, n, other)
		c.claimant(other).stop()
		n.restart()
		if time.Sleep(9 * time.Second); n.State() == raft.Leader {
			t.Errorf("%s leads alone", n.id)
		}
	})
}
