package raft

import (
	"slices"
	"syscall"
	"time"
)

// This file has the faults that sim_aim_test.go aims at a server. Most are brief, and many let the
// other servers elect a leader at once, while the messages of the old term are still under way.

// briefly returns a duration that is often shorter than an election timeout.
func (a *aimer) briefly() time.Duration { return a.while() >> (2 * a.rng.IntN(4)) }

// --- Processes

func (a *aimer) bounce(sv *simServer) {
	a.crash(sv)
	a.restartIn(sv, a.briefly()/4)
}

func (a *aimer) crashInWrite(sv *simServer) { sv.crashIn = 1 + a.rng.IntN(3) }

func (a *aimer) shutDown(sv *simServer) {
	a.tracef("# shut down %s\n", sv.id)
	sv.node.step(stopEvent{})
}

// freeze pauses a server. The clients that have waited for it call as soon as it runs again.
func (a *aimer) freeze(sv *simServer) {
	a.tracef("# pause %s\n", sv.id)
	sv.node.pause()
	a.mendIn(a.briefly(), func() {
		a.tracef("# resume %s\n", sv.id)
		sv.node.resume()
		a.poke(sv)
	})
	a.hurryElection(sv)
}

// poke makes a burst of calls: on the given server, and on each that takes itself for the leader.
func (a *aimer) poke(subject *simServer) {
	write := func(sv *simServer) { a.write(sv, func(error) {}) }
	for _, sv := range a.servers {
		for _, call := range []func(*simServer){a.read, a.callAnywhere, a.change, write, a.snapshot, a.read} {
			isReady := sv.node != nil && a.up(sv) && !a.pauses[sv.id]
			if isReady && (sv == subject || sv.node.raft.state == Leader) && a.rng.IntN(2) == 0 {
				call(sv)
			}
		}
	}
}

// writeBurst makes a few writes at once, or at times so many that the next leader's snapshot ends
// among them.
func (a *aimer) writeBurst(sv *simServer) {
	for range a.rng.IntN([]int{6, 6, 30}[a.rng.IntN(3)]) {
		a.write(sv, func(error) {})
	}
}

// --- Disks and FSMs

func (a *aimer) hangDisk(sv *simServer) {
	a.hang(sv, a.briefly())
	a.hurryElection(sv)
}

func (a *aimer) hangFSM(sv *simServer) {
	a.holdFSM(sv)
	if lead := a.anyLeader(); lead.node != nil && a.rng.IntN(2) == 0 {
		a.stall(lead)
	}
}

// failWrites lets one kind of write fail for a while, also those to the StableStore.
func (a *aimer) failWrites(sv *simServer) {
	op := []string{"set", "set", "store", "delete", "close"}[a.rng.IntN(5)]
	a.tracef("# fill the disk of %s for %s\n", sv.id, op)
	sv.full[op] = true
	a.mendIn(a.briefly(), func() { delete(sv.full, op) })
}

// failReads keeps a server from reading its log for a while, or until it restarts.
func (a *aimer) failReads(sv *simServer) {
	a.tracef("# %s can't read its log\n", sv.id)
	disk := sv.node.disk
	sv.node.raft.log.trimTo(0)
	disk.readErr = syscall.EMFILE
	a.mendIn(a.briefly(), func() { disk.readErr = nil })
}

// compactBehind lets the leader compact entries that a follower has stored, but whose
// acknowledgements are lost. The follower then gets a snapshot that ends within its log.
func (a *aimer) compactBehind(follower *simServer) {
	lead := a.leader()
	if lead == nil || lead.node == nil || a.pauses[lead.id] {
		return
	}
	if follower == lead {
		follower = a.servers[a.rng.IntN(len(a.servers))]
	}
	back, roundTrip := link{follower.id, lead.id}, 2*a.plan.latency+a.plan.sync+a.plan.apply
	a.tracef("# cut %v\n", back)
	a.cut[back] = true
	if follower.node != nil && a.up(follower) {
		follower.node.holdFSM = true // It would not even look at a snapshot of what it has applied.
		a.mendIn(a.around(3*slowLossNotice), follower.node.release)
	}
	a.writeBurst(lead)
	a.mendIn(a.around(2*roundTrip), func() {
		if !a.pauses[lead.id] {
			a.snapshot(lead)
		}
		a.writeBurst(lead)
	})
	a.mendIn(a.around(5*roundTrip), func() { delete(a.cut, back) })
}

// --- Messages

type heldMessage struct {
	link
	arrive func()
}

// stall holds back the messages between a server, perhaps with a friend, and the others. Unlike a
// cut, it catches those under way, tells the sender nothing, and may deliver them later.
func (a *aimer) stall(sv *simServer) { a.stallFor(sv, a.briefly()) }

func (a *aimer) stallFor(sv *simServer, d time.Duration) {
	links, stalled := a.drawLinks(sv), a.stalled // endStalls may replace the map
	a.tracef("# stall %v\n", links)
	for _, l := range links {
		stalled[l]++
	}
	a.mendIn(d, func() {
		a.tracef("# unstall %v\n", links)
		for _, l := range links {
			stalled[l]--
		}
		if a.rng.IntN(4) == 0 {
			a.releaseHeld()
		}
	})
	a.hurryElection(sv)
}

// drawLinks returns the links from a server and perhaps a friend, those to them, or usually both.
func (a *aimer) drawLinks(sv *simServer) (links []link) {
	friend, ways := sv, a.rng.IntN(5)
	if a.rng.IntN(3) == 0 {
		friend = a.servers[a.rng.IntN(len(a.servers))]
	}
	for _, inside := range []*simServer{sv, friend} {
		for _, outside := range a.servers {
			if outside == sv || outside == friend || a.hasLegacyEnd(inside.id, outside.id) {
				continue
			}
			if ways != 0 {
				links = append(links, link{inside.id, outside.id})
			}
			if ways != 1 {
				links = append(links, link{outside.id, inside.id})
			}
		}
	}
	return links
}

// endStalls lets new messages pass. The held ones stay held.
func (a *aimer) endStalls() { a.stalled = map[link]int{} }

// intercept delivers a message unless its link is stalled, and holds a copy of some requests.
func (a *aimer) intercept(l link, msg any, arrive func()) {
	if a.stalled[l] > 0 {
		a.held = append(a.held, heldMessage{l, arrive})
		return
	}
	if isWorthAnEcho(msg) && !a.hasLegacyEnd(l.from, l.to) && a.rng.Float64() < a.echo {
		a.held = append(a.held, heldMessage{l, arrive})
	}
	arrive()
}

func isWorthAnEcho(msg any) bool {
	switch req := msg.(type) {
	case *AppendEntriesRequest:
		return !isHeartbeat(req)
	case *RequestVoteRequest, *InstallSnapshotRequest, *TimeoutNowRequest:
		return true
	}
	return false
}

// releaseHeld delivers most of the held messages whose links work again, and loses the rest.
func (a *aimer) releaseHeld() {
	a.held = slices.DeleteFunc(a.held, func(m heldMessage) bool {
		if a.stalled[m.link] > 0 {
			return false
		}
		if a.rng.IntN(4) > 0 {
			a.in(a.around(a.plan.latency), m.arrive)
		}
		return true
	})
}

// --- Clocks

// hurryElection usually lets the clocks of all other servers jump beyond their timeouts. The
// election then costs few steps, and overtakes messages.
func (a *aimer) hurryElection(except *simServer) {
	if a.rng.IntN(8) == 0 {
		return
	}
	first := a.servers[a.rng.IntN(len(a.servers))]
	for _, sv := range a.servers {
		switch timeout := sv.conf.HeartbeatTimeout; sv {
		case except:
		case first:
			a.jump(sv, 2*timeout)
		default:
			a.jump(sv, timeout+a.upTo(timeout))
		}
	}
}

// raiseRival lets another server campaign, just as the given one gives up on its leader.
func (a *aimer) raiseRival(sv *simServer) {
	rival := a.servers[a.rng.IntN(len(a.servers))]
	a.jump(rival, 2*rival.conf.ElectionTimeout)
	a.jump(sv, sv.conf.HeartbeatTimeout)
}

// jump puts a server's clock forward, unless the cluster has leases. Only they depend on clocks.
func (a *aimer) jump(sv *simServer, d time.Duration) {
	if a.plan.leases || sv.node == nil || !a.up(sv) {
		return
	}
	a.tracef("# the clock of %s jumps by %v\n", sv.id, d)
	sv.node.skew += d
	sv.node.wakeAt = time.Time{}
	sv.node.pumpTimer()
}
