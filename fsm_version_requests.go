package raft

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// This file lets a server's concurrent calls of RequireVersion share requests to the leader. During
// an upgrade a service may make such a call for each of its clients' requests. Each call would
// otherwise take a connection and a round of heartbeats.
//
// One call makes a request, with its own context, and the others wait. A refusal counts only for
// calls that began before the request, so it never outlasts its cause. After any other failure, one
// of the waiting calls makes the next request.

// versionRequests holds a server's running requests that ask the leader to require an FSM version,
// so that concurrent calls of RequireVersion can share one. It is safe for concurrent use.
type versionRequests struct {
	// lastNumber is the number of the latest request. Requests are numbered so that a call can tell
	// which of them began after it. The refusal of an earlier request may be out of date.
	lastNumber atomic.Uint64

	mu      sync.Mutex
	running []*versionRequest

	// slowLeader is the status, with ID, term and FSM version, of the last leader that took long to
	// answer a request with ErrOldVersion; nil if none has. While that server leads, calls for a
	// version above its own fail here, without another slow request.
	slowLeader atomic.Pointer[Status]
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
	if req.version != c.version || c.isPastHalfTime && mayBeInVain {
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
	c := &versionCaller{lastRequestAtStart: r.versions.requests.lastNumber.Load(), version: version, deadline: earlierDeadline(deadline, began.Add(maxLeaderCall))}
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
//
// A leader built with release 5 of this library or an earlier one is slow to refuse while a member
// is silent. It handles the requests one by one, and takes a second for each, even if its own FSM
// is too old. So after a slow refusal this server fetches the leader's Config.Version, which cannot
// change within a term. If that is too low, later calls fail here without a request.
func (r *Raft) requestVersion(ctx context.Context, version uint64) error {
	slow := r.versions.requests.slowLeader.Load()
	if r.isLedBy(slow) && slow.Version < version {
		// The read shows that the term has not ended.
		if _, err := r.ReadIndex(ctx); err == nil && r.isLedBy(slow) {
			return withoutEffect(errCannotRequire(version, describeOldServer(slow.ID, slow.Version)))
		}
	}
	// A refusal counts as slow if it takes over twice as long as a nearby member may take to
	// answer.
	began := time.Now()
	_, err := r.callLeader(ctx, ForwardVersion, version)
	if err == nil {
		r.versions.noteSucceeded(version)
	} else if errors.Is(err, ErrOldVersion) && time.Since(began) > 2*minAnswerTimeout && !r.isLedBy(slow) {
		go r.noteSlowLeader()
	}
	return err
}

// isLedBy reports whether leader, which may be nil, is the status of this server's leader in the
// current term.
func (r *Raft) isLedBy(leader *Status) bool {
	st := r.status()
	return leader != nil && leader.ID == st.leader.ID && leader.Term == st.term
}

// noteSlowLeader runs after the leader has taken long to refuse a call of RequireVersion. It
// fetches and keeps the leader's status, which has the version of the leader's FSM
// (Config.Version). Calls of RequireVersion for a higher version must fail while that server leads,
// so this server can fail them without another slow request. A leader that refuses fast needs no
// such shortcut.
func (r *Raft) noteSlowLeader() {
	ctx, cancel := r.contextUntilStop(context.Background(), r.config.Load().answerTimeout())
	defer cancel()
	if status, err := r.MemberStatus(ctx, r.status().leader.ID); err == nil && status.Role == RoleLeader {
		r.versions.requests.slowLeader.Store(&status)
	}
}
