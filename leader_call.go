package raft

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// This file carries RequireVersion and CompareStates from any server to the leader. Both are idempotent, so after a change of
// leader the call is simply sent again.

// maxLeaderCall limits how long the leader works on one such call.
const maxLeaderCall = time.Hour

// callFailure is a set of flags that say why a call failed on the leader.
type callFailure uint64

const (
	failedByDeposition callFailure = 1 << iota // the leader is giving up or has lost leadership; retry with the next one
	failedByOldMember                          // the error matches ErrOldVersion
	failedWithEffect                           // the error does not match ErrNoEffect
)

// callLeader sends a request of the given kind to the leader, and returns the encoded result. It waits while there is
// no leader.
func (r *Raft) callLeader(ctx context.Context, kind ForwardKind, version uint64) (result []byte, err error) {
	if r.shared == nil {
		return nil, errNotStarted
	}
	for hadEffect := false; ; {
		resp, err := r.tryLeader(ctx, kind, version)
		if err == nil {
			return resp.result(), nil
		}
		hadEffect = hadEffect || !errors.Is(err, ErrNoEffect)
		var repeatable *repeatableError
		if errors.As(err, &repeatable) && pause(r.config.Load().heartbeatInterval(), ctx.Done(), nil) == nil {
			continue
		}
		if ctx.Err() != nil && !errors.Is(err, ctx.Err()) {
			err = fmt.Errorf("%w; the last attempt failed with: %w", ctx.Err(), err)
		}
		if hadEffect {
			err = withEffect(err)
		}
		return nil, err
	}
}

// repeatableError is a failure that is specific to one leader or one connection. A retry may succeed.
type repeatableError struct{ error }

func (e *repeatableError) Unwrap() error { return e.error }

// tryLeader makes one attempt of callLeader.
func (r *Raft) tryLeader(ctx context.Context, kind ForwardKind, version uint64) (*ForwardResponse, error) {
	req := r.signed(leaderCallRequest(kind, version).forLeaderOnly())
	if r.State() == Leader {
		resp := r.serveAsLeader(ctx, req)
		return resp, resp.callError()
	}
	_, err := r.ReadIndex(ctx) // waits for a leader, and fails if the leader accepts no forwarded calls
	leader, resp := r.status().leader, new(ForwardResponse)
	switch {
	case r.forwarder != nil && errors.Is(err, ErrNotLeader):
		return nil, errOldLeader(leader.ID)
	case err != nil:
		return nil, withoutEffect(err)
	case leader.ID == "" || leader.ID == r.localID || r.forwarder == nil:
		return nil, &repeatableError{withoutEffect(errNoLeaderKnown)}
	}
	switch err := r.forwarder.Forward(ctx, leader.ID, leader.Address, req.until(ctx), resp); {
	case err == nil:
		return resp, resp.callError()
	case isUnknownForward(err):
		return nil, errOldLeader(leader.ID)
	default:
		return nil, &repeatableError{err}
	}
}

func errOldLeader(id ServerID) error {
	text := fmt.Sprintf("the leader %s runs hashicorp/raft or an earlier release of this library, or its transport forwards no calls: upgrade it", id)
	return withoutEffect(&matchingError{text, []error{ErrOldVersion, errors.ErrUnsupported}})
}

// serveAsLeader executes a RequireVersion or CompareStates request on the leader. A follower rejects such requests, with
// one exception: it forwards a request from AskToCompare to the leader.
func (r *Raft) serveAsLeader(ctx context.Context, req *ForwardRequest) *ForwardResponse {
	ctx, cancel := r.whileRunning(ctx, req.timeout(maxLeaderCall))
	defer cancel()
	resp := r.forwardResponse()
	var result []byte
	var err error
	switch {
	case req.Kind == ForwardCompare && req.mayBeRelayed():
		result, err = r.callLeader(ctx, req.Kind, 0)
	case r.State() != Leader:
		err = ErrNotLeader
	case req.Kind == ForwardCompare:
		result, err = r.compareOnRequest(ctx)
	default:
		err = r.requireAsLeader(ctx, req.version())
	}
	resp.setResult(result)
	if err == nil {
		return resp
	}
	var how callFailure
	if isDeposed(err) || err == ErrLeadershipTransferInProgress || err == ErrAbortedByRestore || errors.Is(err, errNotCommitted) || r.isStopping() {
		how |= failedByDeposition
	}
	if errors.Is(err, ErrOldVersion) {
		how |= failedByOldMember
	}
	if !errors.Is(err, ErrNoEffect) {
		how |= failedWithEffect
	}
	resp.setFailure(err, how)
	return resp
}

// callError returns the error that serveAsLeader has put into a response, or nil.
func (r *ForwardResponse) callError() (err error) {
	if len(r.Reason) == 0 {
		return nil
	}
	how, failure := r.failure(), &matchingError{text: string(r.Reason)}
	if how&failedByOldMember != 0 {
		failure.matches = append(failure.matches, ErrOldVersion)
	}
	if how&failedWithEffect == 0 {
		failure.matches = append(failure.matches, ErrNoEffect)
	}
	if how&failedByDeposition != 0 {
		return &repeatableError{failure}
	}
	return failure
}

// whileRunning derives a context from ctx that is canceled when the timeout expires or the node stops.
func (s *shared) whileRunning(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	go func() {
		select {
		case <-ctx.Done():
		case <-s.stopping:
			cancel()
		}
	}()
	return ctx, cancel
}

// appendNoop proposes a no-op entry on this leader, and returns the entry's index once the local FSM has reached it.
func (s *shared) appendNoop(ctx context.Context, extensions []byte) (uint64, error) {
	f := newLogFuture(Log{Type: LogNoop, Extensions: extensions})
	defer context.AfterFunc(ctx, func() { f.respond(ctx.Err()) })()
	s.proposals.putUntil(ctx.Done(), f)
	if err := f.Error(); err != nil {
		return 0, err
	}
	return f.Index(), nil
}
