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
	for _, id := range lead.node.raft.leading.votersWithout(lead.id) {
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
		if l := sv.node.raft.leading; l != nil && l.reads.round > l.reads.heartbeatRound {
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
