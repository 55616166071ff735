package fuzzy

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// This file simulates a service that keeps Raft in memory, only to elect a leader, beside a twin
// cluster that has the same server IDs and takes writes. Members are listed by name, and advertise
// other addresses. After three faults, each server must be in its own cluster again.

const (
	restartedEmpty event = "restart with empty stores"
	linkCut        event = "cut between two members"
	leftBehind     event = "return of a voter that a restarted majority has left behind"
)

// maxFaults is how many faults a history has. With four, a voter may apply the twin's commands: two
// of its peers restart, the name of one leads it to the twin, and a name of the twin leads to it.
const maxFaults = 3

func init() {
	events := []event{refounding, restartedEmpty, crossed, linkCut, isolated, leftBehind, acknowledgedWrite}
	historyKinds["memory"] = historyKind{inBubble(playMemory), events, 1}
}

// memory is a test scenario with two clusters whose stable stores are bare InmemStores.
type memory struct {
	*site
	service, twin []*server
	stale         sync.Map // from a hop whose end is a name to the address that the name leads to
	cuts          sync.Map // the hops that drop requests

	hasOnlyNames bool // the advertised addresses can't be dialed
	faults       int  // how many the history has had
}

// hop is the way from a server's advertised address to a name or another address.
type hop struct{ from, to raft.ServerAddress }

func playMemory(h *history) {
	m := &memory{site: newSite(h), hasOnlyNames: h.oneIn(2)}
	m.judge, m.hasBareStores = m, h.sabotage != wrappedStores
	defer m.stopAll()
	size := pick(h, []int{3, 3, 3, 5})
	m.service, m.twin = m.addCluster(&lineage{name: "a"}, size), m.addCluster(h.newLineage("b"), size)
	m.service[0].lineage.isIdle.Store(true)
	if m.boot(m.servers...); !m.settleBoth() {
		return
	}
	h.tell("%v and %v lead; only names can be dialed: %t", leaderAmong(replicas(m.service)), leaderAmong(replicas(m.twin)), m.hasOnlyNames)
	founders, id := replicas(m.service), m.service[0].run.Status().Cluster
	work := func() { h.writeBeside(replicas(m.twin)) }
	for ; m.faults < maxFaults; m.faults++ {
		h.takeSteps(1, work, m.restartMajority, m.restartMajority, m.restartOne, m.cross, m.cross, m.cross, m.cross, m.cut, m.isolate)
	}
	for range 1 + h.rng.IntN(25) { // the faults may outlast a new server's wariness of strangers
		time.Sleep(electionTimeout)
		work()
	}
	h.note(healed)
	m.stale.Clear()
	m.cuts.Clear()
	if !m.settleBoth() {
		return
	}
	for _, srv := range m.service {
		if slices.Contains(founders, srv.run) && srv.run.Status().Cluster != id {
			h.note(leftBehind, srv)
		}
	}
	m.service[0].lineage.isIdle.Store(false)
	m.twin[0].lineage.isIdle.Store(false)
	m.settleBoth()
}

func (m *memory) settleBoth() bool {
	return m.settle(replicas(m.service)) && m.settle(replicas(m.twin))
}

func (m *memory) addCluster(l *lineage, size int) (servers []*server) {
	for i := range size {
		addr := raft.ServerAddress(fmt.Sprintf("192.0.2.%d:7000", len(m.servers)+1))
		servers = append(servers, m.add(l, raft.ServerID(fmt.Sprint("n", i+1)), place{addr: addr}))
	}
	return servers
}

func listedName(srv *server) raft.ServerAddress {
	return raft.ServerAddress(fmt.Sprintf("%s.%s.test:7000", srv.id, srv.lineage))
}

// peers returns the other servers of a server's cluster.
func (m *memory) peers(srv *server) []*server {
	return filter(m.servers, func(s *server) bool { return s.lineage == srv.lineage && s != srv })
}

// boot stops all of the given servers, and then bootstraps and starts them with empty stores.
func (m *memory) boot(servers ...*server) {
	for _, srv := range servers {
		m.stop(srv)
	}
	for _, srv := range servers {
		var members raft.Configuration
		for _, s := range filter(m.servers, func(s *server) bool { return s.lineage == srv.lineage }) {
			members.Servers = append(members.Servers, raft.Server{ID: s.id, Address: listedName(s)})
		}
		srv.drive = m.emptyDrive(srv.lineage, srv.id)
		m.succeeds(raft.BootstrapCluster(m.config(srv), srv.store, srv.store, srv.snaps, m.connect(srv), members), "BootstrapCluster", srv)
		m.start(srv)
		// A name leads to a stand-in for the transport, so that admits can tell it from an address.
		m.routes.Store(listedName(srv), &transport{drive: srv.drive, addr: listedName(srv), endpoint: srv.transport})
	}
}

// admits resolves the name to which a request is sent, and reports whether the request arrives.
func (m *memory) admits(c *call) bool {
	if addr, isStale := m.stale.Load(hop{c.from.addr, c.to.addr}); isStale {
		c.to = c.from.resolve(addr.(raft.ServerAddress))
	} else if named, isName := c.to.endpoint.(*transport); isName {
		c.to = named
	} else if m.hasOnlyNames {
		return false
	}
	// A restarted server has no ID to protect it at first. One that starts over is not excepted.
	if c.to.drive.record().Tag.Bound() != 0 {
		c.to.drive.isBound.Store(true)
	}
	if c.to.drive.lineage != c.from.drive.lineage && !c.to.drive.isBound.Load() {
		m.count(shielded)
		return false
	}
	_, isCut := m.cuts.Load(hop{c.from.addr, c.to.addr})
	return !isCut
}

func (m *memory) answered(*call) {}

// Each step below is one fault, except that each restarted server counts. The twin never restarts,
// since that alone may lose its writes.

func (m *memory) restartMajority() {
	all := slices.Clone(m.service)
	m.rng.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	majority := all[:len(all)/2+1]
	if m.faults+len(majority) > maxFaults {
		m.cross()
		return
	}
	m.faults += len(majority) - 1
	m.note(refounding, majority)
	m.boot(majority...)
}

func (m *memory) restartOne() {
	srv := pick(m.history, m.service)
	m.note(restartedEmpty, srv)
	m.boot(srv)
}

// cross makes a server's name lead to the other cluster, for one of its peers or for all.
func (m *memory) cross() {
	srv := pick(m.history, m.servers)
	strangers := filter(m.servers, func(s *server) bool { return s.lineage != srv.lineage })
	if !m.oneIn(4) {
		strangers = filter(strangers, func(s *server) bool { return s.id == srv.id })
	}
	to, misled := pick(m.history, strangers), m.peers(srv)
	if m.oneIn(3) {
		misled = []*server{pick(m.history, misled)}
	}
	m.note(crossed, listedName(srv), "to", to, "for", misled)
	for _, peer := range misled {
		m.stale.Store(hop{peer.addr, listedName(srv)}, to.addr)
	}
}

func (m *memory) cut() {
	srv := m.victim()
	peer := pick(m.history, m.peers(srv))
	m.note(linkCut, srv, peer)
	m.separate(srv, peer)
}

// isolate cuts a server off from its own cluster, but not from the other.
func (m *memory) isolate() {
	srv := m.victim()
	m.note(isolated, srv)
	m.separate(srv, m.peers(srv)...)
}

func (m *memory) separate(srv *server, from ...*server) {
	for _, peer := range from {
		m.cuts.Store(hop{srv.addr, peer.addr}, true)
		m.cuts.Store(hop{peer.addr, srv.addr}, true)
	}
}
