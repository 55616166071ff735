package raft

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"
)

// This file has the leader's part of RequireVersion: steps 1 to 3 of R42 (fsm_version.go).

// versionCall is a call of RequireVersion on the leader, which takes two steps: all members
// announce that they support the version, and then all store it as the lowest with which they may
// start. Each step takes a round, one heartbeat to every member.
type versionCall struct {
	ctx     context.Context
	version uint64
	result  chan error // capacity 1

	// round is the first heartbeat round of the current step; 0 until a round has begun.
	round uint64

	began     time.Time // when that round began
	isStoring bool      // all members have announced the version, and are now storing it

	// awaitsDisks is true if the members may have to store a version, of this call or of another,
	// before they answer.
	awaitsDisks bool
}

// respond passes the result to the caller of RequireVersion.
func (c *versionCall) respond(err error) { c.result <- err }

// versionCalls holds a leader's running calls of RequireVersion. Any number of calls may wait
// for the members to announce a version. Only one at a time may have the members store its version,
// because a heartbeat proposes only one.
type versionCalls struct {
	running []*versionCall
	checkAt time.Time // when the next awaited member counts as silent; zero if none is awaited
}

// proposedMinimum returns the version that the members must now store as the lowest Config.Version
// with which they may start, or 0 if there is none. That is the second step of RequireVersion,
// after all members have announced that they support the version.
func (g *versionCalls) proposedMinimum() uint64 {
	if i := slices.IndexFunc(g.running, func(c *versionCall) bool { return c.isStoring }); i >= 0 {
		return g.running[i].version
	}
	return 0
}

// advance takes the next step of each running call of RequireVersion, and drops the calls that are
// over.
func (g *versionCalls) advance(l *leadership) {
	g.checkAt = time.Time{}
	for i := 0; i < len(g.running); {
		if g.running[i].advance(l) {
			g.running = slices.Delete(g.running, i, i+1)
		} else {
			i++
		}
	}
}

// failAll fails the pending RequireVersion calls when the leader steps down.
func (g *versionCalls) failAll() {
	for _, c := range g.running {
		// Once the members have begun to store the version, the call may have had an effect.
		if c.isStoring {
			c.respond(ErrLeadershipLost)
		} else {
			c.respond(ErrNotLeader)
		}
	}
}

// advance takes the next step of RequireVersion if the members' answers allow it, and reports
// whether the call is over. The steps are: all members announce that they support the version, then
// all store it as their minimum, and then the leader requires it. Each of the first two takes a
// round, one heartbeat to every member.
func (c *versionCall) advance(l *leadership) (isOver bool) {
	v := &l.versions
	// While any call has the members store a version, their answers wait for their disks.
	c.awaitsDisks = c.awaitsDisks || l.versionCalls.proposedMinimum() != 0
	switch {
	case c.ctx.Err() != nil:
		return true
	case c.version <= v.required.Load():
		// The call succeeds once the required version is durable.
		l.writer.whenStableStoreSynced(c.respond)
		return true
	case c.round == 0:
		c.beginRound(l)
	}
	awaitedUntil, err := c.checkAnswers(l)
	switch {
	case !awaitedUntil.IsZero():
		l.versionCalls.checkAt = earlierDeadline(l.versionCalls.checkAt, awaitedUntil)
		return false
	// The leader has not stored the version as its minimum, so the call has changed nothing.
	case err != nil && c.version > v.minimum.Load():
		c.respond(withoutEffect(err))
		return true
	case err != nil:
		c.respond(err)
		return true
	case l.commit < l.firstIndexOfTerm || l.configs.latest().index > l.commit:
		// An uncommitted removal of an old server could still be undone.
		return false
	case c.isStoring:
		l.logger.Info("requiring a version of all servers", "version", c.version)
		// The required version rises, and the minimum stays.
		v.raise(&l.writer, 0, c.version)
	// A heartbeat proposes only one version, so this call waits for the other.
	case l.versionCalls.proposedMinimum() != 0:
		return false
	default:
		c.isStoring = true
		v.raise(&l.writer, c.version, 0) // only the minimum rises
		c.beginRound(l)
	}
	return c.advance(l)
}

// beginRound sends heartbeats to all peers at once. Only the answers to this round or a later one
// count for the call's current step.
func (c *versionCall) beginRound(l *leadership) {
	c.round, c.began = l.reads.round+1, l.now
	for _, p := range l.peers {
		p.heartbeatAfter = time.Time{} // a silent member may just have returned
		p.versionWait.noteHeartbeat(l.now, l.conf())
	}
	l.sendHeartbeats()
}

// checkAnswers checks whether all members have announced support for the version, in answer to the
// call's latest round of heartbeats or a later one. While a member may still answer, checkAnswers
// returns when to check again. After that, the error names the members that are too old or silent.
func (c *versionCall) checkAnswers(l *leadership) (awaitedUntil time.Time, err error) {
	var objections []string
	if own := l.versions.supported; own < c.version {
		objections = append(objections, describeOldServer(l.localID, own))
	}
	var awaited []*peer
	for _, p := range l.peers {
		switch {
		case p.isRemoved():
		case p.heartbeatRound < c.round || p.version == unannounced:
			awaited = append(awaited, p)
		case p.version.number < c.version:
			objections = append(objections, describeOldServer(p.server.ID, p.version.number))
		}
	}
	isRefused := len(objections) > 0
	for _, p := range awaited {
		if at := c.began.Add(c.answerTimeout(l, p, isRefused)); l.now.Before(at) {
			return at, nil
		}
		objections = append(objections, fmt.Sprintf("%s does not answer", p.server.ID))
	}
	if len(objections) > 0 {
		err = errCannotRequire(c.version, objections...)
	}
	return time.Time{}, err
}

// answerTimeout returns how long a member may take to answer the heartbeats of this call of
// RequireVersion. The time for which earlier calls have waited in vain is deducted, but the member
// always has time to accept a new connection and answer. It gets no more than that if the call is
// refused anyway.
func (c *versionCall) answerTimeout(l *leadership, p *peer, isRefused bool) time.Duration {
	const tripsToConnect = 5 // TCP, TLS, the transport's greeting and the heartbeat
	// pace.Network is the round trip to a distant majority, or 0.
	full := l.conf().answerTimeout()
	timeout := min(full, minAnswerTimeout+tripsToConnect*max(p.roundTrip, l.pace.Network))
	switch {
	case isRefused:
	case c.awaitsDisks:
		// The member may have to write a version to its disk before it answers.
		timeout = full + l.conf().hungWriteTimeout()
	default:
		timeout = max(timeout, full-p.versionWait.elapsedAt(c.began))
	}
	if end, ok := c.ctx.Deadline(); ok { // leave time to tell the caller which member is silent
		timeout = min(timeout, end.Sub(c.began)/4*3)
	}
	return timeout
}

// minAnswerTimeout is how long a nearby member may take to answer the heartbeat of a call of
// RequireVersion that is likely to fail.
const minAnswerTimeout = 100 * time.Millisecond

// versionWait records how long calls of RequireVersion have waited for a silent peer. It holds the
// times of the first and the last heartbeat round in a series that such calls have begun since the
// peer's last answer. It is zero if there was no such round.
type versionWait struct{ first, last time.Time }

// noteHeartbeat notes that a call of RequireVersion sends the peer a heartbeat now, one more in a
// series that the peer has not answered. A pause of more than five times the time allowed for an
// answer begins a new series, so that an occasional call gives a starting server the full time.
func (w *versionWait) noteHeartbeat(now time.Time, conf *Config) {
	if now.Sub(w.last) > 5*conf.answerTimeout() {
		w.first = now
	}
	w.last = now
}

// elapsedAt returns how long calls of RequireVersion had waited for the silent peer at the time t,
// or 0 if none had begun to wait.
func (w *versionWait) elapsedAt(t time.Time) time.Duration { return t.Sub(earlierDeadline(w.first, t)) }

// describeOldServer returns the part of an error message that names a server that is too old.
func describeOldServer(id ServerID, version uint64) string {
	return fmt.Sprintf("%s has version %d", id, version)
}

// errCannotRequire returns the error of a refused RequireVersion, which matches ErrOldVersion. Each
// objection names a server that is too old or silent.
func errCannotRequire(version uint64, objections ...string) error {
	text := fmt.Sprintf("version %d cannot be required yet: %s; upgrade, start or remove these servers", version, strings.Join(objections, ", "))
	return &matchingError{text, []error{ErrOldVersion}}
}
