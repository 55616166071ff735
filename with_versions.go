package raft

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft/internal/stablekeys"
)

// This file keeps commands away from servers whose state machines are too old to understand them.
//
// R42: Entries and snapshots always carry their sender's required version. They are sent only to a
// server that has announced at least that version. After a failed request, the server must announce
// it again. The receiver stores the required version before the data (R19). RequireVersion takes
// four steps:
//
//  1. Every member announces that it has the version, in a new round of heartbeats. A failure up to
//     here has no effect.
//  2. In another round, every member stores the version as its minimum. A server refuses to start
//     with a version below its minimum.
//  3. The leader stores the version as required. No member can be downgraded now, so every future
//     leader can find a majority that runs the version.
//  4. A no-op is committed. Every later leader has that entry, and therefore has also stored the
//     required version.
//
// The required version stays with the data, through recoveries, restores and backups. Only a server
// that has no data, and leaves its cluster for another, drops it (guard_sole_voter.go).

// RequireVersion permanently makes version the lowest Config.Version allowed in the cluster. Call
// it before proposing a command that older binaries cannot apply. From then on no older server
// joins or gets entries, and [NewRaft] refuses to start a member with an older binary.
// RequireVersion works on every server, and waits while there is no leader. After one success,
// repeated calls return at once.
//
// Unless the version is already required, every member must respond. If a member is silent or too
// old, the error names that member and matches [ErrOldVersion]. The error also matches
// [ErrNoEffect] if no server can have stored the version yet. A server that has stored the version
// can no longer be downgraded. hashicorp/raft counts as version 0, and ignores a stored version
// when it starts.
//
// A refusal is prompt however many callers ask, so a caller can fall back to an older command. A
// silent member has one ElectionTimeout to answer, and at least a second. While the calls continue,
// each further attempt waits only 100 ms and a few round trips.
func (r *Raft) RequireVersion(ctx context.Context, version uint64) error {
	hasSucceeded := r.shared != nil && version <= r.versions.highestSucceeded.Load()
	if version == 0 || hasSucceeded {
		return nil
	}
	if r.shared == nil {
		return errNotStarted
	}
	if version > r.versions.supported {
		return withoutEffect(errTooOld(r.localID, r.versions.supported, version))
	}
	switch err := r.shareVersionRequest(ctx, version); {
	case err == nil || version <= r.versions.highestSucceeded.Load():
		return nil
	case version <= r.versions.minimum.Load():
		return withEffect(err)
	default:
		return err
	}
}

// requireAsLeader executes RequireVersion on the leader. The main loop makes all members store the
// version (steps 1 to 3 of R42), and then this function commits a no-op (step 4).
func (r *Raft) requireAsLeader(ctx context.Context, version uint64) error {
	if version <= r.versions.highestSucceeded.Load() {
		return nil
	}
	c := &versionCall{ctx: ctx, version: version, result: make(chan error, 1)}
	r.submit(c, c.respond)
	var err error
	select {
	case err = <-c.result:
	case <-ctx.Done():
		return ctx.Err()
	}
	// A single server skips the no-op, because an extra entry could keep that server from merging
	// into another cluster (R24).
	if err == nil && len(r.status().latest.config.Servers) > 1 {
		_, err = r.appendNoop(ctx, nil)
		if err != nil {
			return fmt.Errorf("%w: %v", errNotCommitted, err)
		}
	}
	if err == nil {
		r.versions.noteSucceeded(version)
	}
	return err
}

// errNotCommitted reports that this server has stored the required version, but no leader has
// committed it yet (step 4 of R42).
var errNotCommitted = errors.New("the required version is stored, but not committed")

// versions holds a server's own version and the version that its cluster requires (R42). Only the
// main loop changes minimum, required and lacked.
type versions struct {
	minimum          atomic.Uint64 // the lowest Config.Version with which this server may start
	required         atomic.Uint64 // the version that receivers of entries must have; never above minimum
	unmetRequirement atomic.Uint64 // the version that the leader requires, if this server is too old for it

	// supported is the version to announce: Config.Version, or 0 if the StableStore cannot store
	// the minimum.
	supported uint64

	highestSucceeded atomic.Uint64 // the highest version for which RequireVersion has succeeded here
	requests         versionRequests
}

// stateVersion returns the value of Status.StateVersion. A new leader does not know yet how much of its
// log the state lacks, and no condition shows that.
func (s *shared) stateVersion(st *status) *uint64 {
	service := s.service.Load()
	if service == nil || st.state == Leader && st.commit < st.readIndex {
		return nil
	}
	return new((*service).StateVersion())
}

func encodeVersions(minimum, required uint64) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, minimum), required)
}

// load reads, at startup, the lowest version that this server may run and the version that its
// cluster requires.
func (v *versions) load(e *environment) error {
	minimum, required, err := readVersions(e.stable, e.conf())
	if err != nil || e.conf().Version == 0 {
		return err
	}
	v.minimum.Store(minimum)
	v.required.Store(required)
	_, refusal, err := keysOf(e.stable).OpenAdded(stablekeys.RequiredVersion, encodeVersions(0, 0))
	if refusal != nil {
		e.logger.Warn("this server counts as version 0, because its StableStore cannot store a required version", "error", refusal)
	} else {
		v.supported = e.conf().Version
	}
	return err
}

// raise raises the minimum (the lowest version with which this server may start) and the required
// version, and queues a write of both. Neither argument may exceed this server's own version.
func (v *versions) raise(w *writer, minimum, required uint64) {
	required = max(required, v.required.Load())
	minimum = max(minimum, required, v.minimum.Load())
	if minimum > v.minimum.Load() || required > v.required.Load() {
		v.set(w, minimum, required)
	}
}

// drop forgets what the cluster that this server has left required.
func (v *versions) drop(w *writer) {
	v.highestSucceeded.Store(0)
	v.unmetRequirement.Store(0)
	if v.minimum.Load() > 0 {
		v.set(w, 0, 0)
	}
}

func (v *versions) set(w *writer, minimum, required uint64) {
	v.minimum.Store(minimum)
	v.required.Store(required)
	w.pending.version = &StableValue{Key: stablekeys.RequiredVersion, Bytes: encodeVersions(minimum, required)}
}

// storeFromLeader stores two versions from a leader's request: the proposed minimum and the
// required version (R42). It returns an error if this server is too old to receive entries.
func (v *versions) storeFromLeader(s *shared, w *writer, proposed, required uint64) error {
	if required > v.supported {
		err := errTooOld(s.localID, v.supported, required)
		if v.unmetRequirement.Swap(required) != required {
			s.logger.Error("this server gets no entries until it is upgraded", "error", err)
		}
		return err
	}
	// RequireVersion may have succeeded in another cluster, or before a recovery.
	if required < v.highestSucceeded.Load() {
		v.highestSucceeded.Store(required)
	}
	if proposed > v.supported {
		proposed = 0
	}
	v.raise(w, proposed, required)
	return nil
}

func (v *versions) noteSucceeded(version uint64) {
	for old := v.highestSucceeded.Load(); old < version && !v.highestSucceeded.CompareAndSwap(old, version); {
		old = v.highestSucceeded.Load()
	}
}

// explainWait adds a hint to the error of a call that has waited for the FSM, if this server is
// older than the cluster's required version. The hint says that the server gets no entries until it
// is upgraded.
func (v *versions) explainWait(self ServerID, err error) error {
	if required := v.unmetRequirement.Load(); err != nil && err != ErrRaftShutdown && required > 0 {
		return fmt.Errorf("%w: this server gets no entries until it is upgraded: %v", err, errTooOld(self, v.supported, required))
	}
	return err
}

func errTooOld(id ServerID, has, needs uint64) error {
	return fmt.Errorf("%w: %s has version %d, and needs %d", ErrOldVersion, id, has, needs)
}

// announcedVersion is the version in a peer's last heartbeat response. A failed request to the peer
// invalidates the version, because the peer may restart with a different binary.
type announcedVersion struct {
	number  uint64
	isKnown bool
}

var unannounced announcedVersion

// checkJoinerVersion asks a server that is about to be added for its version, and returns the
// answer for [versions.checkStillJoins]. If the cluster has a required version, the check fails for
// a server that is too old or does not answer. If the transport lacks WithForwarding, the leader
// cannot ask. An old server is then added, but gets no entries.
func (s *shared) checkJoinerVersion(ctx context.Context, id ServerID, address ServerAddress) (shown uint64, err error) {
	minimum, st := s.versions.minimum.Load(), s.status()
	if s.forwarder == nil {
		return math.MaxUint64, nil
	}
	if _, isMember := st.latest.config.find(id); minimum == 0 || isMember || st.state != Leader {
		return 0, nil
	}
	ctx, cancel := context.WithTimeout(ctx, 5*s.config.Load().answerTimeout())
	defer cancel()
	switch joiner, err := askStatus(ctx, s.trans, s.localID, id, address); {
	case err != nil:
		return 0, notAdded(id, fmt.Errorf("%w (%d), or has not reported its version: %v", ErrOldVersion, minimum, err))
	case joiner.Version < minimum:
		return 0, notAdded(id, errTooOld(id, joiner.Version, minimum))
	default:
		return joiner.Version, nil
	}
}

// checkStillJoins returns an error if the cluster began to require a higher version while a call to
// add the server was waiting. The argument shown is the result of checkJoinerVersion.
func (v *versions) checkStillJoins(id ServerID, shown uint64, latest Configuration) error {
	if shown >= v.minimum.Load() {
		return nil
	}
	if _, isMember := latest.find(id); isMember {
		return nil
	}
	return notAdded(id, fmt.Errorf("%w (%d), or the required version was raised while this call was waiting: repeat the call", ErrOldVersion, v.minimum.Load()))
}

// --- The leader's gate

// versionCall is a call of RequireVersion on the leader. It takes steps 1 to 3 of R42.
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

// versionCalls holds a leader's running calls. Any number may be in step 1. Only one at a time may
// be in step 2, because a heartbeat has room for one version to store.
type versionCalls struct {
	running []*versionCall

	// checkAt is the next time at which a member's answer becomes overdue, which makes the waiting
	// call fail; zero if no call waits for an answer.
	checkAt time.Time
}

// proposedMinimum returns the version of the call that is in step 2, or 0 if there is none.
func (g *versionCalls) proposedMinimum() uint64 {
	if i := slices.IndexFunc(g.running, func(c *versionCall) bool { return c.isStoring }); i >= 0 {
		return g.running[i].version
	}
	return 0
}

func (g *versionCalls) submit(c *versionCall) { g.running = append(g.running, c) }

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

// advance moves a call on as far as the members' answers allow, and reports whether it is over.
func (c *versionCall) advance(l *leadership) (isOver bool) {
	n := l.node
	v := &n.versions
	// While any call has the members store a version, their answers wait for their disks.
	c.awaitsDisks = c.awaitsDisks || l.versionCalls.proposedMinimum() != 0
	switch {
	case c.ctx.Err() != nil:
		return true
	case c.version <= v.required.Load():
		// The call succeeds once the required version is durable.
		n.writer.whenStableStoreSynced(c.respond)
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
	case n.commit < l.firstIndexOfTerm || n.configs.latest().index > n.commit:
		// An uncommitted removal of an old server could still be undone.
		return false
	case c.isStoring:
		n.logger.Info("requiring a version of all servers", "version", c.version)
		// The required version rises, and the minimum stays.
		v.raise(&n.writer, 0, c.version)
	case l.versionCalls.proposedMinimum() != 0: // another call is in step 2
		return false
	default:
		c.isStoring = true
		v.raise(&n.writer, c.version, 0) // only the minimum rises
		c.beginRound(l)
	}
	return c.advance(l)
}

// beginRound sends heartbeats to all peers. Answers to earlier ones do not count, since a peer may
// have restarted with another binary.
func (c *versionCall) beginRound(l *leadership) {
	c.round, c.began = l.reads.round+1, l.node.now
	for _, p := range l.members.peers {
		p.contact.endPause() // a silent member may just have returned
		p.versionWait.noteHeartbeat(l.node.now, l.node.conf())
	}
	l.sendHeartbeats()
}

// checkAnswers checks whether all members have announced support for the version, in answer to the
// call's latest round of heartbeats or a later one. While a member may still answer, checkAnswers
// returns when to check again. After that, the error names the members that are too old or silent.
func (c *versionCall) checkAnswers(l *leadership) (awaitedUntil time.Time, err error) {
	var objections []string
	if own := l.node.versions.supported; own < c.version {
		objections = append(objections, describeOldServer(l.node.localID, own))
	}
	var awaited []*peer
	for _, p := range l.members.peers {
		switch {
		case p.isRemoved():
		case p.contact.heartbeatRound < c.round || p.version == unannounced:
			awaited = append(awaited, p)
		case p.version.number < c.version:
			objections = append(objections, describeOldServer(p.server.ID, p.version.number))
		}
	}
	isRefused := len(objections) > 0
	for _, p := range awaited {
		if at := c.began.Add(c.answerTimeout(l, p, isRefused)); l.node.now.Before(at) {
			return at, nil
		}
		objections = append(objections, fmt.Sprintf("%s does not answer", p.server.ID))
	}
	if len(objections) > 0 {
		err = errCannotRequire(c.version, objections...)
	}
	return time.Time{}, err
}

// answerTimeout returns how long this call of RequireVersion waits for a member's answer to its
// heartbeat, before the call fails and names the member as silent. The wait is kept short where
// failure is likely, so that the caller can soon fall back to an older command.
//
// isRefused says that some server is already known to be too old. The call then fails in any case,
// and waits only so that its error does not name a healthy member as silent.
func (c *versionCall) answerTimeout(l *leadership, p *peer, isRefused bool) time.Duration {
	const tripsToConnect = 5              // TCP, TLS, the transport's greeting and the heartbeat
	full := l.node.conf().answerTimeout() // ElectionTimeout, but between a second and a minute
	// The shortest wait lets a healthy member accept a new connection and answer. pacing.Network is
	// the round trip to a distant majority, or 0.
	timeout := min(2*full, minAnswerTimeout+tripsToConnect*max(p.contact.roundTrip, l.pace.Network))
	switch {
	case isRefused: // the shortest wait is enough
	case c.awaitsDisks:
		// The member may have to write a version to its disk before it answers.
		timeout = full + l.node.conf().hungWriteTimeout()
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

// versionWait records since when a peer has left the heartbeats of RequireVersion unanswered. That
// time is deducted from the timeout of the next call, so that repeated calls fail fast while a
// member is down. An answer from the peer resets the record to zero.
type versionWait struct {
	first time.Time // when the wait began; it begins anew after a long gap between calls
	last  time.Time // when a call last sent the peer a heartbeat; shows such a gap
}

// noteHeartbeat records that a call sends the peer a heartbeat now. After five answerTimeouts
// without a call the wait begins anew, because the peer may just be starting by then.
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

// --- Shared requests

// versionRequests holds a server's running requests that ask the leader to require an FSM version,
// so that concurrent calls of RequireVersion can share one. It is safe for concurrent use. During
// an upgrade a service may make such a call for each of its clients' requests. Each call would
// otherwise take a connection and a round of heartbeats.
//
// One call makes a request, with its own context, and the others wait. A refusal counts only for
// calls that began before the request, so it never outlasts its cause. After any other failure, one
// of the waiting calls makes the next request.
type versionRequests struct {
	// lastNumber is the number of the latest request. Requests are numbered so that a call can tell
	// which of them began after it. The refusal of an earlier request may be out of date.
	lastNumber atomic.Uint64

	mu      sync.Mutex
	running []*versionRequest
}

// versionRequest is one request that asks the leader to require a version, with its retries.
// Several calls of RequireVersion may wait for its result.
type versionRequest struct {
	number          uint64
	version         uint64
	began, deadline time.Time

	done chan struct{}
	err  error // set before done is closed
}

// versionCaller is the state of one call of RequireVersion. The call must ask the leader to raise
// the lowest FSM version that the cluster allows. Concurrent calls on a server share one such
// request: one call sends it, and the others wait for its result.
type versionCaller struct {
	version  uint64    // the version to require
	deadline time.Time // when the call gives up

	// lastRequestAtStart is the number of the latest request when the call began. The call accepts
	// a refusal only from a later request, since a member may have been upgraded just before the
	// call.
	lastRequestAtStart uint64

	// isPastHalfTime is true once half of the call's time has passed. From then on the call shares
	// a request only if that request began after the call, and has no later deadline. Otherwise the
	// call sends its own request in the time that is left.
	isPastHalfTime bool

	// mayHaveHadEffect is true if the call has waited for a request that may have made some server
	// store the version. That server could no longer be downgraded.
	mayHaveHadEffect bool
}

// mayAwait reports whether a call of RequireVersion may wait for the result of req, which another
// call has sent, instead of sending its own request. Such a request asks the leader to check that
// all members run at least a given version of the FSM, and to forbid older versions.
func (c *versionCaller) mayAwait(req *versionRequest) bool {
	// Suppose that req is sent, the last old member is upgraded, and then this call begins. A
	// refusal of req would be out of date, and this call would have to ask again.
	mayBeOutdated := req.number <= c.lastRequestAtStart
	mayBeInVain := mayBeOutdated || req.deadline.After(c.deadline)
	// The call risks waiting in vain only in the first half of its time.
	if req.version != c.version || (c.isPastHalfTime && mayBeInVain) {
		return false
	}
	// The leader refuses a request if some member has not told its version within the request's
	// timeout. A short timeout could thus cause a refusal that this call would not get by itself.
	// So req's timeout must be at least 7/8 of the time that this call has left.
	return req.deadline.Sub(req.began) >= time.Until(c.deadline)/8*7
}

// findOrAdd returns a running request to the leader that a call of RequireVersion may wait for, or
// else a new one, which the call must make and finish.
func (q *versionRequests) findOrAdd(c *versionCaller) (req *versionRequest, isNew bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if i := slices.IndexFunc(q.running, c.mayAwait); i >= 0 {
		return q.running[i], false
	}
	req = &versionRequest{number: q.lastNumber.Add(1), version: c.version, began: time.Now(), deadline: c.deadline, done: make(chan struct{})}
	q.running = append(q.running, req)
	return req, true
}

// finish ends a running request, and passes its result to the calls that wait for it.
func (q *versionRequests) finish(req *versionRequest, err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.running = slices.DeleteFunc(q.running, func(other *versionRequest) bool { return other == req })
	req.err = err
	close(req.done)
}

// shareVersionRequest asks the leader to make version the lowest FSM version that the cluster
// allows. It shares the request of a concurrent call if possible, and may go through several.
//
// An error that also matches ErrNoEffect promises that the call has changed nothing.
// shareVersionRequest keeps that mark only if the promise holds for all of those requests.
func (r *Raft) shareVersionRequest(ctx context.Context, version uint64) error {
	deadline, _ := ctx.Deadline()
	began, before := time.Now(), r.status()
	c := &versionCaller{
		lastRequestAtStart: r.versions.requests.lastNumber.Load(),
		version:            version,
		deadline:           earlierDeadline(deadline, began.Add(maxLeaderCall)),
	}
	err := r.awaitVersionRequests(ctx, c)
	if !c.mayHaveHadEffect || !errors.Is(err, ErrNoEffect) {
		return err
	}
	// The last request has changed nothing, but an earlier one may have. Either of two facts rules
	// that out, if the term is still the same.
	//
	// A leader marks its refusal with ErrNoEffect only if it has never stored the version.
	leaderStoredNothing := errors.Is(err, ErrOldVersion)
	// Without a leader since the call began, no request was sent.
	hadNoLeader := before.leader.ID == "" && !r.LastContact().After(began)
	if r.status().term == before.term && (leaderStoredNothing || hadNoLeader) {
		return err
	}
	return withEffect(err) // removes the mark ErrNoEffect
}

// awaitVersionRequests gets the result for one call of RequireVersion, which needs the leader to
// require an FSM version of all servers. It waits for the requests that concurrent calls have sent
// to the leader, until one succeeds, or one that began after this call is refused with
// ErrOldVersion. If there is no request to wait for, it makes one and returns its result.
//
// An error that matches ErrNoEffect says that the last request has changed nothing. If the call has
// waited for a request that may have changed something, c.mayHaveHadEffect is set. The caller,
// shareVersionRequest, then removes ErrNoEffect unless it can rule such a change out.
func (r *Raft) awaitVersionRequests(ctx context.Context, c *versionCaller) error {
	q, version := &r.versions.requests, c.version
	halfTime := time.After(time.Until(c.deadline) / 2)
	for version > r.versions.highestSucceeded.Load() {
		req, isNew := q.findOrAdd(c)
		if isNew {
			q.finish(req, r.requestVersion(ctx, version))
			return req.err
		}
		select {
		case <-req.done:
			c.mayHaveHadEffect = c.mayHaveHadEffect || !errors.Is(req.err, ErrNoEffect)
			if req.number > c.lastRequestAtStart && errors.Is(req.err, ErrOldVersion) {
				return req.err
			}
		// The call must keep time for a request of its own. From now on findOrAdd offers only
		// requests that began after the call and end by its deadline. The request that the call
		// leaves may still succeed.
		case <-halfTime:
			c.isPastHalfTime, c.mayHaveHadEffect = true, true
		case <-ctx.Done():
			c.mayHaveHadEffect = true // the awaited request is still running
			// Without a leader, that request has probably not been sent. ErrNoEffect is tentative
			// here: the caller removes it if there was a leader at any time during the call.
			if r.status().leader.ID == "" {
				return withoutEffect(r.explainTimeout(ctx.Err(), nil))
			}
			return ctx.Err()
		}
	}
	return nil
}

// requestVersion asks the leader to make version the lowest Config.Version, the version of the
// application's FSM, that the cluster allows. The leader refuses with ErrOldVersion if a member's
// FSM is older, or a member is silent.
func (r *Raft) requestVersion(ctx context.Context, version uint64) error {
	_, err := r.callLeader(ctx, ForwardVersion, version)
	if err == nil {
		r.versions.noteSucceeded(version)
	}
	return err
}
