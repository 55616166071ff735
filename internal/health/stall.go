package health

import "time"

// linger is how long a leader's stall still counts after an end that does not show that writes
// work. The next command has that long to arrive and be Late, so that alerts see no gap.
const linger = 15 * time.Second

// patience replaces Late for a leader that has applied a write after a Late wait. An alert samples
// the stalls of all commands and groups, and would take a row of slow commands for one long stall.
const patience = 30 * time.Second

// Writes is what a server knows about the progress of writes at one moment.
type Writes struct {
	Applied, Last uint64
	NoOp          uint64 // the first entry of this server's leadership; 0 unless it leads
	IsBlocked     bool   // the server knows no leader, or leads and accepts no commands

	// IsWitness is true if the server's stall counts although it does not lead.
	IsWitness bool
}

func (w Writes) leads() bool { return w.NoOp > 0 }

func (w Writes) awaitsFirstWrite() bool { return w.leads() && w.Applied <= w.NoOp && w.NoOp < w.Last }

// Stall finds out whether writes stand still: they are blocked, or entries wait and none is
// applied. Its clock runs across causes, terms and roles. A leader that is deposed before it has
// applied its first write stalls too, because each command may cost a leadership.
type Stall struct {
	seen      Writes
	since     time.Time // zero unless writes are blocked or entries wait
	lateAt    time.Time // when writes were last seen to stand still, in any role
	lingerEnd time.Time
	slowNoOp  uint64 // the NoOp of the leadership that gets patience
}

// Observe records the state of writes.
func (s *Stall) Observe(now time.Time, w Writes) {
	if s.isLate(now) {
		s.lateAt = now
	}
	// A leader's replay is no progress: no write succeeds meanwhile, and a crash loop repeats it.
	hasMoved := !w.IsBlocked && w.Applied != s.seen.Applied && w.Applied >= w.NoOp
	switch {
	case hasMoved && w.leads() && w.Applied != w.NoOp: // writes work
		if s.isLate(now) && !s.seen.IsBlocked && s.seen.Applied >= w.NoOp {
			s.slowNoOp = w.NoOp
		}
		s.lateAt, s.lingerEnd = time.Time{}, time.Time{}
	case s.seen.awaitsFirstWrite() && !w.leads(): // deposed before its first write
		s.lateAt, s.lingerEnd = now, now.Add(linger)
	case s.seen.leads() || w.leads(): // only a leader's stall lingers
		s.lingerEnd = s.lateAt.Add(linger)
	}
	switch {
	case !w.IsBlocked && w.Applied >= w.Last:
		s.since = time.Time{}
	case hasMoved || s.since.IsZero():
		s.since = now
	}
	s.seen = w
}

func (s *Stall) isLate(now time.Time) bool {
	limit := Late
	if w := s.seen; w.leads() && !w.IsBlocked && w.NoOp == s.slowNoOp {
		limit = patience
	}
	return !s.since.IsZero() && now.Sub(s.since) >= limit
}

// Counts reports whether this server should report a stall. applied is the present applied index,
// because the FSM may have advanced since the last call of Observe.
func (s *Stall) Counts(now time.Time, applied uint64) bool {
	isStill := s.seen.IsBlocked || applied == s.seen.Applied || applied < s.seen.NoOp
	return now.Before(s.lingerEnd) || isStill && s.isLate(now) && (s.seen.leads() || s.seen.IsWitness)
}
