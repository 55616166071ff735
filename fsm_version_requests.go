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
	lastNumber atomic.Uint64 // the number of the latest request

	mu      sync.Mutex
	running []*versionRequest

	slowLeader atomic.Pointer[Status] // the last leader that was slow to refuse; nil if none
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

// versionCaller is a call of RequireVersion that looks for a request to share.
type versionCaller struct {
	lastRequestAtStart uint64 // the number of the latest request when the call began
	version            uint64
	deadline           time.Time
	isPastHalfTime     bool // half of the call's time has passed

	// mayHaveHadEffect is true if the call has waited for a request that may have had an effect.
	mayHaveHadEffect bool
}

// mayAwait reports whether a call of RequireVersion may wait for another call's request to the
// leader, instead of making its own. The versions must be equal. A call that has used half of its
// time waits only for a request that began after it and ends by its deadline.
func (c *versionCaller) mayAwait(req *versionRequest) bool {
	if req.version != c.version || c.isPastHalfTime && (req.number <= c.lastRequestAtStart || req.deadline.After(c.deadline)) {
		return false
	}
	// With much less time, the leader may give up on a member that this call can wait for.
	// So the request must have had at least 7/8 of the time that this call has left.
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

// shareVersionRequest asks the leader to require an FSM version, sharing a concurrent call's
// request if possible. The error matches ErrNoEffect only if none of the requests that this call
// has made or waited for can have raised the version.
func (r *Raft) shareVersionRequest(ctx context.Context, version uint64) error {
	deadline, _ := ctx.Deadline()
	began, before := time.Now(), r.status()
	c := &versionCaller{lastRequestAtStart: r.versions.requests.lastNumber.Load(), version: version, deadline: earlierDeadline(deadline, began.Add(maxLeaderCall))}
	err := r.awaitVersionRequests(ctx, c)
	if !c.mayHaveHadEffect || !errors.Is(err, ErrNoEffect) {
		return err
	}
	// A leader's refusal covers the earlier requests of its term. Without a leader none was sent.
	hadNoLeader := before.leader.ID == "" && !r.LastContact().After(began)
	if r.status().term == before.term && (errors.Is(err, ErrOldVersion) || hadNoLeader) {
		return err
	}
	return withEffect(err)
}

// awaitVersionRequests waits for other calls' requests to the leader until RequireVersion has
// succeeded for the version, or a request that began after this call is refused. If there is no
// request to wait for, it makes one and returns its result. If c.mayHaveHadEffect is set, the
// caller must not trust an ErrNoEffect in the result.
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
		// The call must keep time for a request of its own, so findOrAdd becomes stricter. The
		// request that the call leaves may still succeed.
		case <-halfTime:
			c.isPastHalfTime, c.mayHaveHadEffect = true, true
		case <-ctx.Done():
			c.mayHaveHadEffect = true
			if r.status().leader.ID == "" {
				return withoutEffect(r.explainTimeout(ctx.Err(), nil))
			}
			return ctx.Err()
		}
	}
	return nil
}

// requestVersion asks the leader to require a version.
//
// While a member is silent, a leader that runs release 5 of this library or an earlier one refuses
// only one request a second, even if that leader is too old itself. A leader keeps its version for
// its whole term. So this server asks a slow leader for its version, and from then on refuses in
// that leader's place.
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

// noteSlowLeader fetches and keeps the status of a leader that was slow to refuse a version. If
// that leader is too old itself, this server can then refuse later calls without asking it.
func (r *Raft) noteSlowLeader() {
	ctx, cancel := r.contextUntilStop(context.Background(), r.config.Load().answerTimeout())
	defer cancel()
	if status, err := r.MemberStatus(ctx, r.status().leader.ID); err == nil && status.Role == RoleLeader {
		r.versions.requests.slowLeader.Store(&status)
	}
}
