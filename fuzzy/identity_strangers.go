package fuzzy

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file simulates two clusters with the same server IDs, whose servers reach each other by
// accident.

const (
	crossed          event = "address that leads to another cluster"
	swapped          event = "swap of two disks"
	recoveredInLog   event = "recovery without an FSM"
	recoveredWithFSM event = "recovery with an FSM"
	refusedEntries   event = "refusal of another cluster's entries"
	refusedVote      event = "refusal of another cluster's candidate"
	refusedForward   event = "refusal of another cluster's forwarded request"
	refusedFormer    event = "refusal across a recovery"
	shielded         event = "excepted: blocked request to or from a server without an ID"
	impersonated     event = "excepted: blocked request from a member's ID and address to a server without commands"
)

var strangerEvents = append([]event{
	crossed, swapped, recoveredInLog, recoveredWithFSM, refusedEntries, refusedVote, refusedForward, refusedFormer,
}, serverEvents...)

// strangers is a test scenario with several clusters on one network.
type strangers struct {
	*site
	lineages []*lineage

	// Only servers with the ID swapID swap disks. If any server could, a cluster might not find its
	// members.
	swapID raft.ServerID

	swapped []*server // the two servers that are in each other's place, if any
}

func playStrangers(h *history) {
	s := &strangers{site: newSite(h), lineages: []*lineage{h.newLineage("a"), h.newLineage("b")}, swapID: pick(h, []raft.ServerID{"n1", "n2", "n3"})}
	s.judge = s
	defer s.stopAll()
	for _, l := range s.lineages {
		s.found(l, 3, func() version { return version{} })
	}
	h.takeSteps(h.rng.IntN(3), s.work, s.restart)
	if !s.settleAll() {
		return
	}
	for _, srv := range s.servers {
		srv.isBound.Store(true)
	}
	h.takeSteps(10, s.work, s.cross, s.cross, s.cross, s.swap, s.swap, s.recover, s.crash, s.restart, s.restart, s.partition, s.heal, s.snapshot)
	s.unswap()
	s.repair()
	for _, srv := range s.servers {
		s.routes.Store(srv.addr, srv.transport)
	}
	s.settleAll()
}

func (s *strangers) serversOf(l *lineage) []*server {
	return filter(s.servers, func(srv *server) bool { return srv.lineage == l })
}

// work writes to each cluster. If a cluster was recovered, work also tries to add the empty servers
// that replace the cluster's lost members.
func (s *strangers) work() {
	for _, l := range s.lineages {
		s.writeBeside(replicas(s.serversOf(l)))
		_ = s.addNewServers(l) // the next step tries again
	}
}

// addNewServers asks a recovered cluster to add its empty servers. It returns an error until
// all of them are seated and bound to the cluster ID.
func (s *strangers) addNewServers(l *lineage) (pending error) {
	if l.parent == nil {
		return nil
	}
	leader := leaderAmong(replicas(s.serversOf(l)))
	for _, srv := range s.serversOf(l) {
		if srv.hasLog() && (srv.record().Tag.Bound() != 0 || s.sabotage == withoutIDs) {
			srv.isBound.Store(true)
		}
		if srv.isBound.Load() && leader != nil && leader.seats(srv) {
			continue
		}
		pending = fmt.Errorf("%s has not joined", srv)
		if id, addr := srv.id, srv.addr; leader != nil && srv.list == nil {
			s.calls.Go(func() {
				ctx, cancel := context.WithTimeout(context.Background(), electionTimeout)
				defer cancel()
				_ = leader.AddServer(ctx, id, addr) // a later call tries again
			})
		}
	}
	return pending
}

// repairMoves looks for a server that was swapped back before it had learned of its other address.
// Its cluster takes it for a machine that was replaced (R33), and may have no majority without it.
// It also calls AddVoter for a server without a join list, which has asked to be moved only while it
// had the other's place and list.
func (s *strangers) repairMoves(l *lineage) (pending error) {
	newest := withNewestLog(s.serversOf(l))
	for _, srv := range s.serversOf(l) {
		listed := newest.transport.addressOf(srv.id)
		switch {
		case listed == "" || listed == srv.addr:
		case srv.transport.addressOf(srv.id) == srv.addr:
			s.catchUpAt(srv, listed)
			pending = fmt.Errorf("%s has only just caught up", srv)
		case srv.list == nil:
			if leader := leaderAmong(replicas(s.serversOf(l))); leader != nil {
				s.note(readdressed, srv, leader.seat(srv).Error())
			}
			pending = fmt.Errorf("%s is listed at %s", srv, listed)
		}
	}
	return pending
}

// catchUpAt takes the manual's way out of a refused move. The server borrows its configured address
// until it has stored that address, and then moves again.
func (s *strangers) catchUpAt(srv *server, listed raft.ServerAddress) {
	s.note(movedBack, srv, listed)
	home := srv.place
	lender, _ := s.routes.Load(listed)
	srv.place = home.movedTo(listed)
	s.start(srv)
	s.await(func() error {
		knowsAddress := srv.transport.addressOf(srv.id) == listed
		if status := srv.run.Status(); !knowsAddress || status.DurableIndex < status.LastIndex {
			return fmt.Errorf("%s has not caught up at %s", srv, listed)
		}
		return nil
	})
	srv.place = home
	s.start(srv)
	s.routes.Store(listed, lender)
}

func (s *strangers) settleAll() bool {
	for _, l := range s.lineages {
		gather := func() error { return errors.Join(s.repairMoves(l), s.addNewServers(l)) }
		if !s.await(gather) || !s.settle(replicas(s.serversOf(l))) {
			return false
		}
	}
	return true
}

// cross picks two servers, a and b, that have the same server ID in different clusters. It then
// routes a's address to b, until server a restarts. Half of the time, cross also routes b's address
// to server a.
func (s *strangers) cross() {
	a := s.victim()
	namesakes := filter(s.servers, func(b *server) bool { return b.id == a.id && b != a })
	if len(namesakes) == 0 {
		return
	}
	b := pick(s.history, namesakes)
	s.note(crossed, a.addr, b)
	s.routes.Store(a.addr, b.transport)
	if s.oneIn(2) {
		s.note(crossed, b.addr, a)
		s.routes.Store(b.addr, a.transport)
	}
}

// swap picks two servers from different clusters that have the same server ID, and restarts each on
// the other's disk. If two servers are already swapped, it undoes that swap instead.
func (s *strangers) swap() {
	if s.swapped != nil {
		s.unswap()
		return
	}
	namesakes := filter(s.servers, func(srv *server) bool { return srv.id == s.swapID && srv.isBound.Load() && s.mayMove(srv) })
	if len(namesakes) < 2 {
		return
	}
	s.rng.Shuffle(len(namesakes), func(i, j int) { namesakes[i], namesakes[j] = namesakes[j], namesakes[i] })
	s.swapped = namesakes[:2]
	s.changePlaces(namesakes[0], namesakes[1])
}

// mayMove reports whether the other servers of srv's cluster are a majority, which a move needs (R33).
func (s *strangers) mayMove(srv *server) bool {
	others := filter(s.serversOf(srv.lineage), func(other *server) bool { return other != srv })
	return len(others) == 2 && areListedVoters(others)
}

// areListedVoters reports whether each server lists all of them as voters at their present addresses.
func areListedVoters(servers []*server) bool {
	for _, srv := range servers {
		listed := srv.run.GetConfiguration().Configuration().Servers
		for _, other := range servers {
			if !slices.Contains(listed, raft.Server{Suffrage: raft.Voter, ID: other.id, Address: other.addr}) {
				return false
			}
		}
	}
	return true
}

func (s *strangers) unswap() {
	if s.swapped != nil {
		s.changePlaces(s.swapped[0], s.swapped[1])
		s.swapped = nil
	}
}

func (s *strangers) changePlaces(a, b *server) {
	s.note(swapped, a, b)
	s.stop(a)
	s.stop(b)
	a.place, b.place = b.place, a.place
	s.start(a)
	s.start(b)
}

// recover uses RecoverCluster to make one server the only member of its cluster. It then starts two
// empty servers that reuse the server IDs of the two former members. A recovery without an FSM
// generates a new cluster ID, so the former members may come back and continue as a separate
// cluster. A recovery with an FSM keeps the cluster ID. In that case the former members must stay
// down, because nothing would distinguish them from the new members.
func (s *strangers) recover() {
	survivor := s.victim()
	old := survivor.lineage
	if old.parent != nil || len(s.serversOf(old)) < 3 {
		return
	}
	s.unswap()
	for _, srv := range s.serversOf(old) {
		s.stop(srv)
	}
	l := s.fork(survivor.run)
	s.lineages = append(s.lineages, l)
	survivor.drive = s.driveOn(l, survivor.id, survivor.store, survivor.snaps)
	survivor.isBound.Store(true)
	lost := s.serversOf(old)

	var fsm raft.FSM
	how := recoveredInLog
	if s.oneIn(4) {
		how, fsm = recoveredWithFSM, new(rafttest.MockFSM)
	}
	if fsm != nil || !areListedVoters(lost) { // the former members are no majority
		s.servers = filter(s.servers, func(srv *server) bool { return srv.lineage != old })
		s.lineages = filter(s.lineages, func(other *lineage) bool { return other != old })
	}
	s.note(how, survivor)
	alone := raft.Configuration{Servers: []raft.Server{{ID: survivor.id, Address: survivor.addr}}}
	err := raft.RecoverCluster(s.config(survivor), fsm, survivor.store, survivor.store, survivor.snaps, survivor.transport, alone)
	s.succeeds(err, "RecoverCluster", survivor)

	addrs := []raft.ServerAddress{lost[0].addr + "'", lost[1].addr + "'", survivor.addr}
	if survivor.list != nil {
		survivor.list = addrs
	}
	s.start(survivor)
	for i, srv := range lost {
		s.start(s.add(l, srv.id, place{addrs[i], survivor.list}))
		if slices.Contains(s.servers, srv) && !s.oneIn(3) {
			s.note(restarted, srv)
			s.start(srv)
		}
	}
}

// admits reports whether a request may be delivered. It blocks those requests between clusters that
// cluster IDs cannot stop yet. Cluster IDs keep two clusters apart only after both the sender and
// the receiver have stored their IDs. A server without a stored ID would ask to join any cluster,
// and would answer any server's requests. Unless that server was started with JoinCluster, it would
// also follow any leader.
func (s *strangers) admits(c *call) bool {
	from, to := c.from.drive, c.to.drive
	if from.lineage != to.lineage && mayStartOver(c) {
		s.count(impersonated)
		return false
	}
	_, isForwarded := c.request.(*raft.ForwardRequest)
	if from.lineage == to.lineage || from.isBound.Load() && (to.isBound.Load() || c.to.list != nil && !isForwarded) {
		return true
	}
	s.count(shielded)
	return false
}

// mayStartOver reports whether a request entitles its receiver to give up its cluster ID. The
// receiver must have nothing to protect, and must list the sender with its server ID and address.
// A recovered sender may have any address while the receiver has no live leader (R48), and a follower
// may lose its leader before the request arrives.
// The sender must be a leader, or a candidate that says that it has nothing to protect either.
func mayStartOver(c *call) bool {
	switch req := c.request.(type) {
	case *raft.AppendEntriesRequest, *raft.InstallSnapshotRequest:
	case *raft.RequestPreVoteRequest:
		if req.LastLogIndex > 0 {
			return false
		}
	default:
		return false
	}
	receiver := c.to.owner.Load()
	isSender := func(m raft.Member) bool {
		mayHaveMoved := c.from.drive.lineage.parent != nil && receiver.State() != raft.Leader
		return m.ID == c.from.id && (m.Address == c.from.addr || mayHaveMoved)
	}
	return c.to.drive.hasNothingToProtect() && (receiver == nil || slices.ContainsFunc(receiver.Status().Members, isSender))
}

func (s *strangers) answered(c *call) {
	from, to := c.from.drive.lineage, c.to.drive.lineage
	switch {
	case from == to && c.isRefused():
		s.fail(refusedMember, "%T of %s to %s: %v", c.request, c.from, c.to, c.err)
	case from != to && c.isAccepted():
		s.fail(foreignAnswer, "%s has answered %T%+[2]v of %s with %+v", c.to, c.request, c.from, c.response)
	case c.isRefused():
		s.count(refusalOf(c.request))
		if from.parent == to || to.parent == from {
			s.count(refusedFormer)
		}
	}
}

func refusalOf(request any) event {
	switch request.(type) {
	case *raft.RequestVoteRequest, *raft.RequestPreVoteRequest:
		return refusedVote
	case *raft.ForwardRequest:
		return refusedForward
	default:
		return refusedEntries
	}
}
