package raft

import (
	"slices"
	"time"
)

// This file gives the simulator episodes: histories that brief random faults do not produce, or
// beside which Raft would promise nothing. An episode begins once the cluster has settled, and
// draws its details from the seed. The checker sees each step, and the cluster must settle again.

// planEpisode chooses the seed's episode, if it has one. The model of hashicorp/raft lacks the
// rules that episodes test.
func (s *sim) planEpisode() {
	if s.plan.mixed {
		return
	}
	episodes := []func(){s.deposeUnnoticed, s.replaceDisk, s.lastingFaults, s.recoverSurvivors, s.mergeLoneServer}
	if i := int(s.seed % 7); i < len(episodes) {
		s.episode = episodes[i]
	}
	// A wrong list stays in force only if no membership change or snapshot follows it. So some
	// clusters have no history before their episode.
	if s.episode != nil && s.seed%4 == 0 {
		s.limit = 0
	}
}

// playEpisode stops the servers that are no members, brings the cluster to three or five voters,
// and plays the episode.
func (s *sim) playEpisode() {
	s.tracef("# episode\n")
	members := s.viewOf(s.leader()).config.config
	for _, sv := range s.servers {
		if _, ok := members.find(sv.id); !ok {
			s.retire(sv)
		}
	}
	for _, sv := range s.servers {
		if voters := s.voters(); !slices.Contains(voters, sv) && (len(voters) < 3 || len(voters) == 4) {
			s.start(sv)
			s.changeAndSettle(AddVoter, sv)
		}
	}
	s.episode()
	s.settle()
}

// retire stops a server until an episode starts it.
func (s *sim) retire(sv *simServer) {
	s.crash(sv)
	sv.idle = true
}

// voters returns the voters of a settled cluster: the leader, and then the others in random order.
func (s *sim) voters() []*simServer {
	lead := s.leader()
	all := []*simServer{lead}
	for _, id := range lead.node.raft.leadership.members.votersWithout(lead.id) {
		all = slices.Insert(all, 1+s.rng.IntN(len(all)), s.server(id))
	}
	return all
}

// runUntil runs the cluster for at most d, and reports whether the condition came true.
func (s *sim) runUntil(d time.Duration, isMet func() bool) bool {
	isOver := false
	s.in(d, func() { isOver = true })
	for !isMet() {
		if isOver || !s.tick() {
			return false
		}
	}
	return true
}

func (s *sim) runFor(d time.Duration) { s.runUntil(d, func() bool { return false }) }

// crashBriefly crashes one of the given servers if it runs, and restarts it after a while.
func (s *sim) crashBriefly(among []*simServer) {
	if sv := among[s.rng.IntN(len(among))]; s.up(sv) {
		s.crash(sv)
		s.restartIn(sv, s.while())
	}
}

// settle ends the random faults of messages, and fails unless the cluster converges.
func (s *sim) settle() {
	s.isNoisy = false
	if err := s.converge(); err != nil {
		breakf("%v", err)
	}
}

// changeAndSettle repeats a membership change until it succeeds.
func (s *sim) changeAndSettle(command ConfigurationChangeCommand, sv *simServer) {
	for range 10 {
		s.tracef("# %v %s\n", command, sv.id)
		f := newLogFuture(Log{})
		s.leader().node.step(&membershipCall{change: membershipChange{command, sv.id, sv.node.addr, 0}, future: f})
		isDone := s.runUntil(time.Minute, f.set.Load)
		if s.settle(); isDone && f.err == nil {
			return
		}
		s.runFor(100 * time.Millisecond)
		s.settle()
	}
	breakf("%v %s keeps failing in a healthy cluster", command, sv.id)
}

// slowDown gives a server timeouts of one second, with which a minute takes few steps.
func (s *sim) slowDown(sv *simServer) {
	c := sv.conf
	c.HeartbeatTimeout, c.ElectionTimeout, c.LeaderLeaseTimeout = time.Second, time.Second, time.Second
	c.CommitTimeout, c.SnapshotInterval = time.Second/2, 5*time.Second
	if s.up(sv) {
		own := *c
		sv.node.raft.config.Store(&own)
	}
}

// separate cuts the links between the given servers and the others, and mends all other links.
func (s *sim) separate(side ...*simServer) {
	for _, a := range s.servers {
		for _, b := range s.servers {
			s.cut[link{a.id, b.id}] = slices.Contains(side, a) != slices.Contains(side, b)
		}
	}
}

// writeWithin reports whether the latest leader acknowledges a write within d.
func (s *sim) writeWithin(d time.Duration) (isWritten bool) {
	for i := 0; i < 5 && !isWritten; i++ {
		if lead := s.leader(); lead != nil {
			s.write(lead, func(err error) { isWritten = isWritten || err == nil })
		}
		s.runUntil(d/5, func() bool { return isWritten })
	}
	return isWritten
}

// readOften sends a server several reads per round trip, so that their rounds overlap.
func (s *sim) readOften(sv *simServer) {
	for i := 0; i < 6 && s.up(sv); i++ {
		s.read(sv)
		if l := sv.node.raft.leadership; l != nil && l.reads.round > l.reads.heartbeatRound {
			s.count("overlapping read")
		}
		s.runFor(s.around(s.plan.latency / 2))
	}
}

// deposeUnnoticed cuts off a distant leader with long timeouts, while the majority elects another
// and writes. The old leader must then confirm no read (R14). Nor may it commit when one of that
// majority comes over to its side with a new disk (R30).
func (s *sim) deposeUnnoticed() {
	// A leader remembers its shortest round trips, so only a new one finds its followers distant.
	s.plan.latency = 8 * time.Millisecond
	former := s.leader()
	s.crash(former)
	s.start(former)
	s.settle()
	voters := s.voters()
	old, minority, majority := voters[0], voters[:len(voters)/2], voters[len(voters)/2:]
	s.readOften(old)
	s.slowDown(old)
	s.separate(minority...)
	defer s.separate()

	// A leader suspends a voter only if it has heard from the others within its HeartbeatTimeout.
	// Later Raft promises nothing, so the limits below add up to less than that.
	hasSuccessor := func() bool { return slices.Contains(majority, s.leader()) }
	if !s.runUntil(450*time.Millisecond, hasSuccessor) || !s.writeWithin(150*time.Millisecond) {
		return
	}
	s.readOften(old)
	sv := majority[s.rng.IntN(len(majority))]
	s.loseDisk(sv)
	term := sv.forgets.term
	sv.forgets.term = 0 // The library itself must cope with the forgotten term.
	s.separate(append(slices.Clone(minority), sv)...)
	s.start(sv)
	s.count("new disk beside a deposed leader")
	s.write(old, func(error) {})
	s.runFor(250 * time.Millisecond)
	sv.forgets.term = term
}

// lastingFaults gives one or two voters a fault that outlasts the library's thresholds of ten
// seconds or of a minute. If the others are a majority, they must take writes meanwhile.
func (s *sim) lastingFaults() {
	voters := s.voters()
	for _, sv := range s.servers {
		s.slowDown(sv)
	}
	faulty := voters[s.rng.IntN(2):][:1+s.rng.IntN(2)]
	for _, sv := range faulty {
		s.beginLastingFault(sv)
	}
	length := []time.Duration{13, 13, 13, 25, 75}[s.rng.IntN(5)] * time.Second
	s.count("lasting fault")
	s.isNoisy = true
	healthy := slices.DeleteFunc(slices.Clone(voters), func(sv *simServer) bool { return slices.Contains(faulty, sv) })
	for range 12 {
		if s.rng.IntN(16) == 0 {
			s.crashBriefly(healthy)
		}
		if sv := s.anyLeader(); s.up(sv) {
			s.read(sv)
			s.write(sv, func(error) {})
		}
		s.runFor(length / 12)
	}
	s.isNoisy = false
	if len(healthy) >= quorumSize(len(voters)) && !s.writeWithin(30*time.Second) {
		breakf("a healthy majority commits nothing")
	}
	s.separate()
	s.refuses = s.forgotten
	for _, sv := range faulty {
		clear(sv.full)
		sv.node.release()
		s.start(sv)
	}
}

func (s *sim) beginLastingFault(sv *simServer) {
	kind := []string{"crash", "cut", "one-way cut", "full disk", "hung disk", "loss of entries"}[s.rng.IntN(6)]
	s.tracef("# %s has a lasting %s\n", sv.id, kind)
	switch kind {
	case "crash":
		s.retire(sv)
	case "cut", "one-way cut":
		for _, other := range s.servers {
			s.cut[link{other.id, sv.id}] = true
			if kind == "cut" {
				s.cut[link{sv.id, other.id}] = true
			}
		}
	case "full disk":
		sv.full["store"] = true
	case "hung disk":
		sv.node.holdDisk = true
	case "loss of entries":
		refuses := s.refuses
		s.refuses = func(to ServerID, cmd any) bool {
			m, ok := cmd.(*AppendEntriesRequest)
			return ok && len(m.Entries) > 0 && (to == sv.id || ServerID(m.ID) == sv.id) || refuses(to, cmd)
		}
	}
}

// --- Operators
//
// This section has the episodes in which an operator replaces, bootstraps or recovers a disk.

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
		term := d.numbers[key] + recoveryTermJump + s.rng.Uint64N(recoverySpread)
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
