package fuzzy

import (
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// This file simulates a cluster without commands, whose majority loses its stores and is
// bootstrapped again, and which adds servers that have begun alone. All servers must end in one
// cluster without an operator's help, and the old logs must never replace a later write.

const (
	refounding  event = "new bootstrap of a majority"
	transferred event = "leadership transfer"
	loneAdded   event = "addition of a server that has begun alone"
	firstWrite  event = "end of the time without commands"
)

var refoundedEvents = []event{refounding, transferred, loneAdded, firstWrite, crashed, restarted, isolated, healed, acknowledgedWrite}

// refounded is a test scenario with one cluster that gets a new ID while some members are away.
type refounded struct {
	*site
	lineage  *lineage
	founders raft.Configuration
	renewed  []*server // the majority that was bootstrapped last
}

func playRefounded(h *history) {
	r := &refounded{site: newSite(h), lineage: &lineage{name: "a"}}
	r.judge = r
	defer r.stopAll()
	r.lineage.isIdle.Store(true)
	for range pick(h, []int{1, 3, 3, 5}) {
		srv := r.addNext()
		r.founders.Servers = append(r.founders.Servers, raft.Server{ID: srv.id, Address: srv.addr})
	}
	if !r.bootstrap(r.servers, r.founders) {
		return
	}
	work := func() { h.writeBeside(replicas(r.servers)) }
	for range 1 + h.rng.IntN(2) {
		h.takeSteps(h.rng.IntN(4), work, r.transfer, r.transfer, r.restart)
		if !r.refound() {
			return
		}
	}
	// The first command must reach the whole new majority. Otherwise the rest of it may follow an
	// old member, and the server with the command stays out on purpose (R38).
	if h.oneIn(2) {
		if r.beginWrites(); !h.settle(replicas(r.renewed)) {
			return
		}
	}
	h.takeSteps(6, work, r.heal, r.heal, r.crash, r.restart, r.partition, r.transfer)
	if r.repair(); !h.settle(replicas(r.servers)) || h.oneIn(2) && !r.addLone() {
		return
	}
	r.beginWrites()
	h.settle(replicas(r.servers))
}

func (r *refounded) admits(*call) bool { return true }

func (r *refounded) answered(*call) {}

func (r *refounded) addNext() *server {
	id := raft.ServerID(fmt.Sprint("n", len(r.servers)+1))
	return r.add(r.lineage, id, place{addr: raft.ServerAddress(id)})
}

func (r *refounded) beginWrites() {
	if r.lineage.isIdle.Swap(false) {
		r.note(firstWrite)
	}
}

// bootstrap starts servers as a new cluster, and waits until all of them are bound to its ID.
func (r *refounded) bootstrap(servers []*server, members raft.Configuration) bool {
	for _, srv := range servers {
		r.succeeds(raft.BootstrapCluster(r.config(srv), srv.store, srv.store, srv.snaps, r.connect(srv), members), "BootstrapCluster", srv)
	}
	for _, srv := range servers {
		r.start(srv)
	}
	return r.await(func() error {
		if i := slices.IndexFunc(servers, func(srv *server) bool { return srv.record().Tag.Bound() == 0 }); i >= 0 {
			return fmt.Errorf("%s has no ID", servers[i])
		}
		return nil
	})
}

// refound gives a majority of the servers empty disks, and bootstraps them while the others are cut
// off.
func (r *refounded) refound() bool {
	all := slices.Clone(r.servers)
	r.rng.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	renewed, kept := all[:len(all)/2+1], all[len(all)/2+1:]
	r.renewed = renewed
	r.note(refounding, renewed)
	r.network.Heal()
	for _, srv := range renewed {
		r.stop(srv)
		srv.drive = r.emptyDrive(r.lineage, srv.id)
		r.connect(srv) // Isolate cuts only the links to disks that have joined the network
	}
	for _, srv := range kept {
		r.network.Isolate(raft.ServerAddress(srv.name))
	}
	return r.bootstrap(renewed, r.founders)
}

func (r *refounded) transfer() {
	if leader := leaderAmong(replicas(r.servers)); leader != nil && leader.LeadershipTransfer().Error() == nil {
		r.note(transferred, leader)
	}
}

// addLone starts a server as a cluster of one, restarts it a few times, and adds it to the cluster.
func (r *refounded) addLone() bool {
	members := replicas(r.servers)
	lone := r.addNext()
	if !r.bootstrap([]*server{lone}, raft.Configuration{Servers: []raft.Server{{ID: lone.id, Address: lone.addr}}}) {
		return false
	}
	for range r.rng.IntN(8) {
		r.start(lone)
		time.Sleep(3 * electionTimeout)
	}
	r.note(loneAdded, lone)
	return r.await(func() error {
		leader := leaderAmong(members)
		if leader == nil {
			return fmt.Errorf("none of %v leads", members)
		}
		return leader.AddVoter(lone.id, lone.addr, 0, electionTimeout).Error()
	}) && r.await(func() error { return r.disagreement(replicas(r.servers)) })
}
