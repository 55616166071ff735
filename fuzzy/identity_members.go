package fuzzy

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// This file simulates one cluster whose members, versions and transports change. The cluster
// ID must never cause a member to be refused.

const (
	upgraded     event = "upgrade"
	downgraded   event = "downgrade"
	fieldDropped event = "transport that drops the field"
	removed      event = "removal"
	demoted      event = "demotion"
	added        event = "AddVoter"
	newServer    event = "new server"
	newDisk      event = "new disk"
	dwindled     event = "replacement of all holders of the ID but one"
	waited       event = "wait beyond a leader's patience"
)

var memberEvents = append([]event{upgraded, downgraded, fieldDropped, removed, demoted, added, newServer, newDisk, dwindled, waited, abandonedID, lockedOut}, serverEvents...)

// maxServers is the maximum number of servers in a history, including removed servers.
const maxServers = 7

// members is a test scenario with one cluster, whose members and software versions change.
type members struct {
	*site
	lineage  *lineage
	lockOuts *lockOuts
}

func playMembers(h *history) {
	m := &members{site: newSite(h), lineage: h.newLineage("a")}
	m.lockOuts = newLockOuts(h)
	m.judge = m.lockOuts
	defer m.stopAll()
	size, steps := pick(h, []int{3, 3, 4, 5}), 14
	if h.oneIn(5) {
		m.found(m.lineage, size, func() version { return version{} })
		if !h.settle(replicas(m.servers)) {
			return
		}
		m.dwindle()
		steps = 3
	} else {
		m.foundMixed(size)
	}
	remove, renew := func() { m.remove(m.victim()) }, func() { m.renew(m.victim()) }
	h.takeSteps(steps, func() { h.writeBeside(replicas(m.servers)) },
		m.changeVersion, m.changeVersion, m.changeVersion, m.changeAllVersions, m.changeAllVersions, remove, m.addVoter, renew, renew,
		m.crash, m.restart, m.partition, m.heal, m.snapshot, m.wait)
	for _, srv := range m.servers {
		if srv.version != (version{}) {
			m.run(srv, version{})
			time.Sleep(pick(h, pauses))
		}
	}
	m.repair()
	if h.await(m.gather) {
		h.settle(replicas(m.servers))
	}
}

// foundMixed creates the cluster. Most servers run the same randomly chosen software version, and
// the others each get their own random version. foundMixed usually waits until a first write
// succeeds.
func (m *members) foundMixed(size int) {
	common := m.drawVersion()
	m.found(m.lineage, size, func() version {
		if m.oneIn(4) {
			return m.drawVersion()
		}
		return common
	})
	if !m.oneIn(4) {
		m.await(func() error { return m.write(pick(m.history, replicas(m.servers))) })
	}
}

func (m *members) drawVersion() version {
	return pick(m.history, []version{
		{}, {}, {}, {}, {isOld: true}, {isOld: true}, {isOld: true},
		{dropsRequests: true, dropsResponses: true}, {dropsRequests: m.oneIn(2), dropsResponses: m.oneIn(2)},
	})
}

// run restarts srv with the software version v.
func (m *members) run(srv *server, v version) {
	e := restarted
	switch {
	case v.dropsRequests || v.dropsResponses:
		e = fieldDropped
	case v.isOld && !srv.isOld:
		e = downgraded
	case !v.isOld && srv.isOld:
		e = upgraded
	}
	m.note(e, srv, fmt.Sprintf("%+v", v))
	srv.version = v
	m.start(srv)
}

func (m *members) changeVersion() { m.run(m.victim(), m.drawVersion()) }

// changeAllVersions restarts all running servers with the same random version.
func (m *members) changeAllVersions() {
	v := m.drawVersion()
	for _, srv := range m.servers {
		if srv.isUp && srv.version != v {
			m.run(srv, v)
		}
	}
}

// wait sometimes lets so much time pass that a leader stops waiting for silent members.
func (m *members) wait() {
	if m.oneIn(3) {
		m.note(waited)
		time.Sleep(leadersPatience + 3*electionTimeout)
	}
}

// dwindle runs the sequence of steps that is most likely to make a cluster lose its ID. Random
// steps rarely produce this sequence. First, all members but one are downgraded to a version
// without cluster IDs, and are then replaced. Only the remaining member, keeper, still stores the
// ID. Then the new members are upgraded. Throughout, keeper is either down or runs the old version.
// A later step may bring keeper back at a random moment.
func (m *members) dwindle() {
	keeper := pick(m.history, m.servers)
	others := filter(m.servers, func(srv *server) bool { return srv != keeper })
	m.note(dwindled, keeper)
	for _, srv := range others {
		m.run(srv, version{isOld: true})
	}
	if m.oneIn(2) {
		m.run(keeper, version{isOld: true})
	} else {
		m.stop(keeper)
	}
	for _, srv := range others {
		if m.renew(srv); srv.list == nil {
			m.remove(srv)
		} else {
			time.Sleep(2 * electionTimeout) // the leader admits and promotes the server
		}
	}
	if m.oneIn(2) {
		m.stop(keeper)
	}
	for _, srv := range m.servers {
		if srv != keeper {
			m.run(srv, version{})
		}
	}
	if m.oneIn(3) {
		time.Sleep(pick(m.history, pauses))
	} else {
		time.Sleep(leadersPatience + 3*electionTimeout)
	}
}

// leader waits for a leader, for about as long as an election takes. It returns the leader and the
// voters in the leader's configuration, or nil if there is no leader.
func (m *members) leader() (leader *replica, voters []raft.ServerID) {
	for range 10 {
		if leader = leaderAmong(replicas(m.servers)); leader != nil {
			return leader, votersOf(leader.Raft)
		}
		time.Sleep(electionTimeout / 4)
	}
	return nil, nil
}

// change waits for the membership change f, and records the event e if the change succeeds.
func (m *members) change(e event, srv *server, f raft.Future) {
	if err := f.Error(); err != nil {
		m.tell("%s of %s has failed: %v", e, srv, err)
		return
	}
	m.note(e, srv)
}

// remove demotes or removes a server, but leaves at least two voters. It does nothing while a voter
// has an empty disk, because the voters that have data might then not be a majority.
func (m *members) remove(srv *server) {
	switch leader, voters := m.leader(); {
	case len(voters) < 3:
	case slices.ContainsFunc(m.servers, func(v *server) bool { return slices.Contains(voters, v.id) && !v.hasLog() }):
	case m.oneIn(4):
		m.change(demoted, srv, leader.DemoteVoter(srv.id, 0, electionTimeout))
	default:
		m.change(removed, srv, leader.RemoveServer(srv.id, 0, electionTimeout))
	}
}

// outsiders returns the servers that the leader must be told to seat. An empty server that uses
// JoinCluster is not among them, because it asks to be added by itself.
func (m *members) outsiders(leader *replica) []*server {
	return filter(m.servers, func(srv *server) bool {
		return leader != nil && !leader.seats(srv) && (srv.list == nil || srv.hasLog())
	})
}

func (m *members) addVoter() {
	leader, _ := m.leader()
	if outsiders := m.outsiders(leader); len(outsiders) > 0 {
		srv := pick(m.history, outsiders)
		m.change(added, srv, leader.seat(srv))
	}
}

// renew brings a server with an empty disk into the cluster. If srv uses JoinCluster, renew gives
// srv an empty disk, but only if the other voters form a majority without srv. If srv was
// bootstrapped, renew adds a new server instead, because a voter that has lost its disk could vote
// twice in one term.
func (m *members) renew(srv *server) {
	switch leader, voters := m.leader(); {
	case leader == nil:
	case srv.list == nil && len(m.servers) < maxServers:
		n := len(m.servers) + 1
		fresh := m.add(m.lineage, raft.ServerID(fmt.Sprint("n", n)), place{addr: raft.ServerAddress(fmt.Sprint(m.lineage.name, n))})
		fresh.version = srv.version
		m.note(newServer, fresh)
		m.start(fresh)
		m.change(added, fresh, leader.AddVoter(fresh.id, fresh.addr, 0, electionTimeout))
	case srv.list != nil && len(voters) >= 3 && m.areCurrent(leader, voters):
		m.stop(srv)
		srv.drive = m.emptyDrive(m.lineage, srv.id)
		m.note(newDisk, srv)
		m.start(srv)
	}
}

// areCurrent reports whether the leader has committed its configuration, and all voters have stored
// that configuration.
func (m *members) areCurrent(leader *replica, voters []raft.ServerID) bool {
	if leader.Barrier(electionTimeout).Error() != nil || !slices.Equal(voters, votersOf(leader.Raft)) {
		return false
	}
	index := leader.GetConfiguration().Index() // An older configuration may have the same voters.
	isCurrent := func(srv *server) bool {
		return srv.hasLog() && srv.run.Status().DurableIndex >= index && slices.Equal(voters, votersOf(srv.run.Raft))
	}
	return !slices.ContainsFunc(m.servers, func(srv *server) bool { return slices.Contains(voters, srv.id) && !isCurrent(srv) })
}

// gather does one step of the work that seats all servers, with the same state. It returns
// nil only when that goal is reached. After a tolerated lock-out (see identity_lockouts.go), gather
// applies the documented remedy: it starts the servers once with ClusterIDDisabled.
func (m *members) gather() error {
	if m.lockOuts.take() {
		for _, v := range []version{{isIDDisabled: true}, {}} {
			for _, srv := range m.servers {
				m.run(srv, v)
			}
			time.Sleep(electionTimeout / 10) // lets the starting servers write to their disks
		}
	}
	leader, voters := m.leader()
	if leader == nil {
		return errors.New("no server leads")
	}
	for _, srv := range m.outsiders(leader) {
		m.change(added, srv, leader.seat(srv))
	}
	if len(filter(m.servers, leader.seats)) < len(m.servers) {
		return fmt.Errorf("the voters are %v", voters)
	}
	return m.disagreement(replicas(m.servers))
}
