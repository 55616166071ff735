package raft

import (
	"slices"
	"time"
)

// This file has the episodes in which an operator replaces, bootstraps or recovers a disk.

// offline works on the disk of a stopped server, without faults and unseen by the checker.
func (s *sim) offline(sv *simServer, work func(*simDisk) error) {
	d := sv.node.disk
	fail, watch := d.fail, d.watch
	d.fail, d.watch = nil, nil
	if err := work(d); err != nil {
		breakf("the operator's work on %s fails: %v", sv.id, err)
	}
	d.fail, d.watch = fail, watch
	s.check.books[sv.id].term = d.numbers[string(keyCurrentTerm)]
}

func simList(voters ...*simServer) (c Configuration) {
	for _, sv := range voters {
		c.Servers = append(c.Servers, Server{Voter, sv.id, sv.node.addr})
	}
	return c
}

func (s *sim) bootstrapWith(sv *simServer, c Configuration) {
	s.tracef("# bootstrap %s with %v\n", sv.id, c)
	s.check.hasSeveralLists = true
	s.offline(sv, func(d *simDisk) error { return BootstrapCluster(sv.conf, d, d, d, simTransport{sv.node}, c) })
}

// replaceDisk gives a voter a new disk with no list, the right one, only itself, or one voter too
// many. Once the voter has caught up it is cut off, and must not lead (R43). The leader must
// correct its list (R44).
//
// Until then Raft promises nothing if the voter stands or votes, so beforeStep and forgotten keep
// it from that.
func (s *sim) replaceDisk() {
	s.count("new disk of a member")
	s.isNoisy = true
	voters := s.voters()
	sv, list := voters[1], s.viewOf(voters[0]).config.config.Clone()
	s.write(voters[0], func(error) {})
	s.runFor(s.around(2*s.plan.latency + s.plan.sync))
	s.loseDisk(sv)
	switch s.rng.IntN(4) {
	case 0:
		s.bootstrapWith(sv, list)
	case 1:
		s.bootstrapWith(sv, simList(sv))
	case 2:
		if i := slices.IndexFunc(s.servers, func(o *simServer) bool { return o.idle && o != sv }); i >= 0 {
			s.bootstrapWith(sv, simList(append(voters, s.servers[i])...))
		}
	}
	s.start(sv)
	s.write(voters[0], func(error) {})
	s.runUntil(time.Second, func() bool { return sv.node.disk.lastID().atLeast(sv.forgets.last) })
	s.separate(sv)
	if s.rng.IntN(2) == 0 {
		s.crash(sv)
		s.start(sv)
	}
	s.runFor(300 * time.Millisecond)
	s.separate()
}

// mergeLoneServer adds a server that was bootstrapped alone and leads itself (R24). Its terms and
// entries are those of another cluster, so the checker sees it only once it has joined.
func (s *sim) mergeLoneServer() {
	i := slices.IndexFunc(s.servers, func(sv *simServer) bool { return sv.idle && !sv.isVault })
	if i < 0 {
		return
	}
	s.count("separate bootstrap")
	sv := s.servers[i]
	s.loseDisk(sv)
	sv.forgets.term, sv.forgets.last = 0, entryID{}
	sv.conf.SnapshotThreshold = 1000 // A snapshot might hold commands, and would prevent the merge.
	s.bootstrapWith(sv, simList(sv))
	d := sv.node.disk
	sv.isApart, d.watch = true, nil
	s.start(sv)
	s.runUntil(time.Second, func() bool { return sv.node.raft.commit >= bootstrapEntries })
	s.settle()
	s.isNoisy = true
	s.changeAndSettle(AddNonvoter, sv)
	b := s.check.open(sv.id, d)
	sv.isApart, b.term = false, d.numbers[string(keyCurrentTerm)]
	s.check.step(sv.node.view())
	s.changeAndSettle(AddVoter, sv)
}

// recoverSurvivors stops the cluster, recovers one, some or all voters with one list, and adds
// another voter again, with a new disk. The cluster is at rest before, because a recovery may
// otherwise lose acknowledged writes and commit refused ones.
func (s *sim) recoverSurvivors() {
	voters := s.voters()
	slices.Reverse(voters)
	// A simVault can't restore the snapshot that it lists.
	voters = slices.DeleteFunc(voters, func(sv *simServer) bool { return sv.isVault })
	if len(voters) == 0 {
		return
	}
	s.count("recovery")
	for _, sv := range s.servers {
		s.retire(sv)
	}
	s.runFor(time.Minute) // The messages in flight are lost.
	n := 1 + s.rng.IntN(len(voters))
	for _, sv := range voters[:n] {
		s.recoverWith(sv, simList(voters[:n]...))
		sv.idle = false
		s.restartIn(sv, s.around(100*time.Millisecond))
	}
	s.isNoisy = true
	s.runFor(s.around(300 * time.Millisecond))
	s.crashBriefly(voters[:n])
	s.runFor(300 * time.Millisecond)
	s.settle()
	if n < len(voters) {
		s.loseDisk(voters[n])
		s.start(voters[n])
		s.changeAndSettle(AddVoter, voters[n])
	}
}

// recoverWith calls RecoverCluster, and replaces its random term by one that the seed determines.
func (s *sim) recoverWith(sv *simServer, c Configuration) {
	s.tracef("# recover %s with %v\n", sv.id, c)
	s.offline(sv, func(d *simDisk) error {
		key := string(keyCurrentTerm)
		term := d.numbers[key] + recoveryJump + s.rng.Uint64N(recoverySpread)
		fsm := s.makeFSM(sv.node)
		if err := RecoverCluster(sv.conf, fsm, sv.node.logs, sv.node.stable, d, simTransport{sv.node}, c); err != nil {
			return err
		}
		record, _, err := keysOf(d).ReadCluster()
		if record.Term == d.numbers[key] {
			record.Term = term
			d.values[string(keyCluster)] = record.Encode()
		}
		d.numbers[key] = term
		return err
	})
}
