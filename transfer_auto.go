package raft

import (
	"slices"
	"time"

	"github.com/hashicorp/raft/internal/again"
)

// This file is the transfers that a leader begins by itself (R25): away from a disk that stalls, and from a
// server that avoids leadership.

// autoTransfer finds out whether another server would lead better.
//
// A write that takes long proves nothing: the others may share the disk, or have slow ones, too. So the leader
// asks them to store one more entry, which is empty. If a majority of the voters does that without the leader, in
// less than half the time for which its own write has been waiting, they can elect one of them, and it will do
// better. Else the question is put again when the write is twice as old.
//
// Most disks stand still now and then, and go on by themselves. A new leader costs services more than such a write: so a
// server whose disk went on soon after it had handed over waits for longer the next time.
type autoTransfer struct {
	*leadership

	asked    time.Time  // when the others were asked last
	question uint64     // the entry that they were asked to store, 0: nothing is open
	tried    []ServerID // who has been asked to stand during this write
}

const (
	// minStall and maxStall bound the least time after which a write counts as stalled.
	minStall = 10 * time.Millisecond
	maxStall = 300 * time.Millisecond

	// stallFactor is how many times longer than usual a write takes that has stalled.
	stallFactor = 10

	// stallMemory is how long a server is taken for one that may stall again. It doubles each time that it would have been
	// worth moving, so that two servers with bad disks don't go on handing over to each other when there is a good one.
	stallMemory    = time.Minute
	maxStallMemory = time.Hour

	// cautionLasts is how long after the last fault a server reacts as if it had never seen one.
	cautionLasts = 24 * time.Hour

	// firstYieldPause is how long a server that avoids leadership and has handed it over leads at least if it is
	// elected again. It doubles each time: whoever is better may be so only by its own word.
	firstYieldPause = time.Minute
	maxYieldPause   = 1 << 10 * firstYieldPause
)

// deadline is when checkDisk is due, zero if it is not.
func (o *autoTransfer) deadline() time.Time {
	switch at, since := o.writer.stallsAt(o.conf()), o.writer.since; {
	case at.IsZero() || o.transfer != nil:
		return time.Time{}
	case o.asked.After(since): // during this write
		return o.asked.Add(o.asked.Sub(since))
	default:
		return since.Add(o.writer.times.moves.Needs(at.Sub(since), worthMoving(o.conf())))
	}
}

// worthMoving is how long a write has to hang if another leader is to be worth its price.
func worthMoving(c *Config) time.Duration { return min(2*c.HeartbeatTimeout, minHung) }

// checkDisk asks the others to store an entry if the leader's own write has stalled. With too few of them nobody
// could be elected: this server's vote would wait behind that write.
func (o *autoTransfer) checkDisk() {
	if due := o.deadline(); due.IsZero() || o.now.Before(due) {
		return
	}
	if !o.asked.After(o.writer.since) {
		o.tried = nil
	}
	o.asked, o.question = o.now, 0
	live := o.others(func(p *peer) bool { return !p.silent && p.isLive(o.now, o.conf().HeartbeatTimeout) })
	if o.restore == nil && len(live) >= quorumSize(len(o.voters)) {
		o.appendLocal([]*logFuture{newLogFuture(Log{Type: LogNoop})})
		o.question = o.log.last.index
	}
}

// others returns the other voters for which a condition holds.
func (o *autoTransfer) others(is func(*peer) bool) (found []*peer) {
	for _, p := range o.peers {
		if p.server.Suffrage == Voter && !p.removed() && is(p) {
			found = append(found, p)
		}
	}
	return found
}

// advance begins a transfer if there is a reason for one.
func (o *autoTransfer) advance() {
	switch {
	case o.transfer != nil || o.restore != nil:
	case o.question > 0:
		o.leaveDisk()
	case o.conf().AvoidLeadership && o.commit >= o.start && !o.now.Before(o.election.yieldAt):
		o.yield()
	}
}

// leaveDisk hands over to a server that has stored what it was asked to, if enough have. If that one does not
// stand the next one is asked.
func (o *autoTransfer) leaveDisk() {
	age, took := o.asked.Sub(o.writer.since), o.now.Sub(o.asked)
	if o.writer.inFlightBatch == nil || age <= 0 || took > age/2 {
		o.question = 0 // the write has ended, or the others do no better
		return
	}
	ready := o.others(func(p *peer) bool { return p.progress.Match >= o.question })
	if len(ready) < quorumSize(len(o.voters)) {
		return
	}
	ready = slices.DeleteFunc(ready, func(p *peer) bool { return slices.Contains(o.tried, p.server.ID) })
	best := bestSuccessor(ready, o.now, o.conf().HeartbeatTimeout)
	if best == nil {
		o.question, o.tried = 0, nil
		return
	}
	o.tried = append(o.tried, best.server.ID)
	o.writer.times.left = true
	o.note.leavesDisk(o.writer.age(o.now), best.server)
	o.beginTransfer(&transfer{target: best.server, future: newFuture(), own: true}, age)
}

// yield hands over to a server that is better by what it says of itself, and has kept up with the log for a while.
func (o *autoTransfer) yield() {
	own, patience := o.writer.drawbacks(o.conf(), o.now), o.conf().HeartbeatTimeout
	better := o.others(func(p *peer) bool {
		p.trial.look(o.now, patience, p.progress.Match, o.log.last.index, p.isLive(o.now, patience))
		return p.heartbeatRound > 0 && p.drawbacks < own && p.trial.passed(o.now, patience)
	})
	best := bestSuccessor(better, o.now, patience)
	if best == nil {
		return
	}
	e := &o.election
	if o.now.Sub(e.yieldAt) >= e.yields.Needs(firstYieldPause, maxYieldPause) {
		e.yields.Helped() // the last successor has lasted
	} else {
		e.yields.InVain()
	}
	e.yieldAt = o.now.Add(e.yields.Needs(firstYieldPause, maxYieldPause))
	o.note.yields(best.server)
	o.beginTransfer(&transfer{target: best.server, future: newFuture(), own: true}, o.conf().ElectionTimeout)
}

// writeTimes are how long the writes to a server's disk take, and what it has learned from those that took too long or failed.
type writeTimes struct {
	usual   time.Duration // goes after them, to half or double with each at most
	stalled time.Time     // when the last one ended that had stalled; zero: none has
	stalls  again.Caution // grows with each that was worth moving

	left  bool          // this server hands over, or has, because of the write under way
	moves again.Caution // grows when such a write ended soon

	refusedAt time.Time     // when a write last failed
	refusals  again.Caution // grows with each that fails soon after another
}

// add takes note of a write that has ended.
func (t *writeTimes) add(c *Config, now time.Time, took time.Duration) {
	isFirst, isLong := now.Sub(t.stalled) >= cautionLasts, took >= worthMoving(c)
	if isFirst {
		t.stalls, t.moves = again.Caution{}, again.Caution{}
	}
	if took >= t.limit(c) {
		t.stalled = now
		if isLong && !isFirst {
			t.stalls.InVain()
		}
	}
	if t.left && isLong {
		t.moves.Helped()
	} else if t.left {
		t.moves.InVain()
	}
	t.left = false
	t.usual = min(max(took, t.usual/2), 2*max(t.usual, time.Millisecond))
}

// limit is how long a write may take before it counts as stalled.
func (t *writeTimes) limit(c *Config) time.Duration {
	return min(max(leastStall(c), stallFactor*t.usual), minHung)
}

// leastStall is less than the others need to notice that a leader is silent.
func leastStall(c *Config) time.Duration {
	return min(max(3*c.HeartbeatTimeout/10, minStall), maxStall)
}

// stallsAt is when the write under way counts as stalled, zero if there is none.
func (w *writer) stallsAt(c *Config) time.Time {
	if w.inFlightBatch == nil {
		return time.Time{}
	}
	return w.since.Add(w.times.limit(c))
}

// drawbacks says why the server should lead only if no better one can.
func (w *writer) drawbacks(conf *Config, now time.Time) (c Capabilities) {
	if conf.AvoidLeadership {
		c |= AvoidsLeadership
	}
	stallsAt := w.stallsAt(conf)
	isStalled := !stallsAt.IsZero() && !now.Before(stallsAt)
	hasStalled := !w.times.stalled.IsZero() && now.Sub(w.times.stalled) < w.times.stalls.Needs(stallMemory, maxStallMemory)
	if isStalled || hasStalled || w.times.usual >= leastStall(conf) {
		c |= DiskStalls
	}
	return c
}
