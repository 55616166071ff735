package raft

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft/internal/attest"
	"github.com/hashicorp/raft/internal/dial"
	"github.com/hashicorp/raft/internal/protocol/health"
	"github.com/hashicorp/raft/internal/protocol/phrase"
)

// This file has the calls that query or instruct another server.

// --- Calls to one server
//
// This section has the calls that query or instruct one remote server. Most need only a transport,
// so that tools and servers that are not members yet can use them.

// ServerIdentity is a server's description of itself, as returned by [AskIdentity].
type ServerIdentity struct {
	ID      ServerID
	Address ServerAddress // the address that the server advertises

	// Empty is true if the server has no log entry and no snapshot: it has never been in a cluster,
	// or has lost its data.
	Empty bool

	Term uint64

	// LeaderID and LeaderAddress name the leader known to the server, possibly itself. They are
	// empty if it knows none.
	LeaderID      ServerID
	LeaderAddress ServerAddress
}

var errNoForwarding = withoutEffect(errors.New("the transport does not implement WithForwarding"))

// AskIdentity returns the identity of the server at target. It blocks until the response arrives or
// ctx is done. self is the caller's server ID. A hashicorp/raft server closes the connection
// instead of responding.
func AskIdentity(ctx context.Context, trans Transport, self ServerID, target ServerAddress) (ServerIdentity, error) {
	resp, err := sendForwardRequest(ctx, trans, self, "", target, plainRequest(ForwardIdentity))
	if err != nil {
		return ServerIdentity{}, err
	}
	return ServerIdentity{
		ID: ServerID(resp.ID), Address: trans.DecodePeer(resp.Addr), Empty: resp.Empty, Term: resp.Term,
		LeaderID: ServerID(resp.Leader), LeaderAddress: ServerAddress(resp.LeaderAddress),
	}, nil
}

// AskToBeAdded asks a cluster to add the calling server, with the given id and address. target may
// be any member. The call returns when the server has become a voter. After an error the server may
// have been partly added; it is safe to retry, with any member.
func AskToBeAdded(ctx context.Context, trans Transport, target ServerAddress, id ServerID, address ServerAddress) error {
	_, err := sendForwardRequest(ctx, trans, id, "", target, requestAbout(ForwardAddServer, id, address))
	return err
}

// AskStatus returns the status of the server at target, even if that server has no leader. The
// caller need not be a member. AskStatus blocks until the response arrives or ctx is done. If the
// server runs hashicorp/raft or an older version of this library, the error matches
// [errors.ErrUnsupported]. A server that is still in [NewRaft] answers with an error that says so.
func AskStatus(ctx context.Context, trans Transport, target ServerAddress) (Status, error) {
	return askStatus(ctx, trans, "", "", target)
}

// MemberStatus returns the status of a cluster member, like [AskStatus] over this node's transport.
// For this node's own ID it sends no request.
func (r *Raft) MemberStatus(ctx context.Context, member ServerID) (Status, error) {
	if r.shared == nil {
		return Status{}, ErrRaftShutdown
	}
	if member == r.localID {
		return r.statusWithin(attest.Patience), nil
	}
	server, ok := r.status().latest.config.find(member)
	if !ok {
		return Status{}, fmt.Errorf("%s is not a member of the cluster", member)
	}
	return askStatus(ctx, r.trans, r.localID, server.ID, r.locateMember(server).Address)
}

// AskToAdd asks the leader at target to add a server, which becomes a voter when it has caught up,
// as with [Raft.AddServer]. Like [AskToRemove] and [AskToTransfer] it is meant for operators'
// tools: the caller need not be a member, and the call blocks until the operation is complete or
// ctx is done.
func AskToAdd(ctx context.Context, trans Transport, target ServerAddress, id ServerID, address ServerAddress) error {
	return operate(ctx, trans, target, requestAbout(ForwardAddServer, id, address).forLeaderOnly())
}

// AskToRemove asks the leader at target to remove a server, as [Raft.RemoveServer] does.
func AskToRemove(ctx context.Context, trans Transport, target ServerAddress, id ServerID) error {
	return operate(ctx, trans, target, requestAbout(ForwardRemoveServer, id, ""))
}

// AskToTransfer asks the leader at target to transfer leadership to the voter id. If id is empty,
// the leader chooses.
func AskToTransfer(ctx context.Context, trans Transport, target ServerAddress, id ServerID) error {
	return operate(ctx, trans, target, requestAbout(ForwardTransfer, id, ""))
}

// HaveServerAdded asks the leader to add a server, as [Raft.AddServer] does. It works on any server
// that knows the leader.
func (r *Raft) HaveServerAdded(ctx context.Context, id ServerID, address ServerAddress) error {
	return r.askLeader(ctx, requestAbout(ForwardAddServer, id, address).forLeaderOnly())
}

// HaveServerRemoved asks the leader to remove a server, as [Raft.RemoveServer] does. It works on
// any server that knows the leader. If ctx ends the call, the removal may still happen.
func (r *Raft) HaveServerRemoved(ctx context.Context, id ServerID) error {
	return r.askLeader(ctx, requestAbout(ForwardRemoveServer, id, ""))
}

// HaveLeadershipTransferred asks the leader to transfer leadership, as
// [Raft.LeadershipTransferToServer] does. It works on any server that knows the leader. If id is
// empty, the leader chooses the target.
func (r *Raft) HaveLeadershipTransferred(ctx context.Context, id ServerID) error {
	return r.askLeader(ctx, requestAbout(ForwardTransfer, id, ""))
}

// askLeader executes an operator's request locally if this server leads, and otherwise sends it to
// the leader.
func (r *Raft) askLeader(ctx context.Context, req *ForwardRequest) error {
	if r.shared == nil {
		return ErrRaftShutdown
	}
	st := r.status()
	switch {
	case st.state == Leader && req.Kind == ForwardAddServer:
		id, address := req.subjectServer()
		return r.AddServer(ctx, id, address)
	case st.state == Leader:
		done := make(chan error, 1)
		go func() { done <- r.operate(req) }()
		select {
		case err := <-done:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	case st.state == Shutdown:
		return ErrRaftShutdown
	case st.leader.ID == "":
		return withoutEffect(errNoLeaderKnown)
	}
	req.Cluster = r.wireClusterID.Load()
	to := r.locateLeader(serverRef{st.leader.ID, st.leader.Address})
	_, err := sendForwardRequest(ctx, r.trans, r.localID, to.ID, to.Address, req)
	return err
}

// operate sends an operator's request to the server at target, and returns the failure or refusal,
// if any.
func operate(ctx context.Context, trans Transport, target ServerAddress, req *ForwardRequest) error {
	_, err := sendForwardRequest(ctx, trans, "", "", target, req)
	return err
}

func askStatus(ctx context.Context, trans Transport, self, id ServerID, target ServerAddress) (s Status, err error) {
	resp, err := askAnyVersion(ctx, trans, self, id, target, plainRequest(ForwardStatus))
	if err == nil {
		err = json.Unmarshal(resp.result(), &s)
	}
	return s, err
}

// answerWhileStarting tells callers that a server loads its state, until the node takes their
// requests or fail is called. A host answers for its groups.
func answerWhileStarting(conf *Config, trans Transport) (fail func(error)) {
	forwarder, ok := trans.(WithForwarding)
	if !ok || ValidateConfig(conf) != nil || conf.Coordinator != nil {
		return func(error) {}
	}
	began := time.Now()
	forwarder.SetForwardHandler(func(rpc RPC) { rpc.Respond(nil, health.Starting(time.Since(began))) })
	return func(err error) {
		forwarder.SetForwardHandler(func(rpc RPC) { rpc.Respond(nil, fmt.Errorf("the server has failed to start: %w", err)) })
	}
}

// askAnyVersion sends an idempotent request that the other server may not know. The error then
// matches errors.ErrUnsupported. hashicorp/raft hangs up on such a request, but so does the proxy
// of a dead server. Only the proxy turns a ping away too.
func askAnyVersion(ctx context.Context, trans Transport, self, id ServerID, target ServerAddress, req *ForwardRequest) (*ForwardResponse, error) {
	again := *req // a transport may modify a request
	resp, err := sendForwardRequest(ctx, trans, self, id, target, req)
	if hangUp := err; dial.IsHangUp(hangUp) {
		limited, cancel := context.WithCancel(ctx)
		defer cancel()
		select {
		case failure := <-startPing(trans, self, id, target):
			if failure != nil {
				return nil, hangUp
			}
		case <-time.After(pingPatience): // hashicorp/raft answers nothing while it restores a snapshot
			defer time.AfterFunc(pingPatience, cancel).Stop()
		case <-ctx.Done():
			return nil, hangUp
		}
		// The server may have started only after the hang-up.
		if resp, err = sendForwardRequest(limited, trans, self, id, target, &again); err != nil && limited.Err() != nil && ctx.Err() == nil {
			err = hangUp
		}
	}
	if err != nil && (dial.IsHangUp(err) || phrase.IsUnknownKind(err)) {
		err = fmt.Errorf("%w: %w", errors.ErrUnsupported, err)
	}
	return resp, err
}

// pingPatience limits each wait for a server that has hung up, and then stays silent.
const pingPatience = time.Second

// startPing sends the request of shared.ping in the background.
func startPing(trans Transport, self, id ServerID, target ServerAddress) <-chan error {
	header, result := headerFor(trans, self), make(chan error, 1)
	go func() {
		result <- trans.RequestVote(id, target, &RequestVoteRequest{RPCHeader: header, Candidate: header.Addr}, new(RequestVoteResponse))
	}()
	return result
}

// headerFor returns the header of a request that is sent without a node. self may be empty.
func headerFor(trans Transport, self ServerID) RPCHeader {
	return RPCHeader{ProtocolVersionMax, []byte(self), trans.EncodePeer(self, trans.LocalAddr())}
}

// sendForwardRequest sends a ForwardRequest from the server self to the server id at target, and
// returns the response. A refusal is returned as an error. Either ID may be empty.
func sendForwardRequest(ctx context.Context, trans Transport, self, id ServerID, target ServerAddress, req *ForwardRequest) (*ForwardResponse, error) {
	forwarder, ok := trans.(WithForwarding)
	if !ok {
		return nil, errNoForwarding
	}
	req.RPCHeader = headerFor(trans, self)
	resp := new(ForwardResponse)
	err := forwarder.Forward(ctx, id, target, req, resp)
	if err == nil {
		err = resp.refusal()
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", target, err)
	}
	return resp, nil
}

// refusal returns the reason why a request was refused as an error, or nil if it was not refused.
func (r *ForwardResponse) refusal() error {
	if len(r.Reason) == 0 {
		return nil
	}
	return withoutEffect(errors.New(string(r.Reason)))
}

// --- Calls that are repeated until a leader answers
//
// This section carries RequireVersion and CompareStates from any server to the leader. Both are
// idempotent, so after a change of leader the call is simply sent again.

// maxLeaderCall limits how long the leader works on one such call.
const maxLeaderCall = time.Hour

// callFailure is a set of flags that say why a call failed on the leader.
type callFailure uint64

const (
	// failedByDeposition means that the leader is giving up or has lost leadership; retry with the
	// next one.
	failedByDeposition callFailure = 1 << iota

	failedByOldMember // the error matches ErrOldVersion
	failedWithEffect  // the error does not match ErrNoEffect
)

// callLeader sends a request of the given kind to the leader, and returns the encoded result. It
// waits while there is no leader.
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
		if errors.As(err, &repeatable) && sleepUnlessClosed(r.config.Load().heartbeatInterval(), ctx.Done(), nil) == nil {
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

// repeatableError is a failure that is specific to one leader or one connection. A retry may
// succeed.
type repeatableError struct{ error }

func (e *repeatableError) Unwrap() error { return e.error }

// tryLeader makes one attempt of callLeader.
func (r *Raft) tryLeader(ctx context.Context, kind ForwardKind, version uint64) (*ForwardResponse, error) {
	req := r.withHeader(leaderCallRequest(kind, version).forLeaderOnly())
	if r.State() == Leader {
		resp := r.serveAsLeader(ctx, req)
		return resp, resp.callError()
	}
	// Waits for a leader, and fails if the leader accepts no forwarded calls.
	_, err := r.ReadIndex(ctx)
	leader, resp := r.status().leader, new(ForwardResponse)
	switch {
	case r.forwarder != nil && errors.Is(err, ErrNotLeader):
		return nil, errOldLeader(leader.ID)
	case err != nil:
		return nil, withoutEffect(err)
	case leader.ID == "" || leader.ID == r.localID || r.forwarder == nil:
		return nil, &repeatableError{withoutEffect(errNoLeaderKnown)}
	}
	to := r.locateLeader(serverRef{leader.ID, leader.Address})
	switch err := r.forwarder.Forward(ctx, to.ID, to.Address, req.withDeadlineOf(ctx), resp); {
	case err == nil:
		return resp, resp.callError()
	case phrase.IsUnknownKind(err):
		return nil, errOldLeader(leader.ID)
	default:
		return nil, &repeatableError{err}
	}
}

// errOldLeader returns the error for a call that the given leader cannot serve, because it lacks
// this library's forwarded calls.
func errOldLeader(id ServerID) error {
	text := fmt.Sprintf("the leader %s runs hashicorp/raft or an earlier release of this library, or its transport forwards no calls: upgrade it", id)
	return withoutEffect(&matchingError{text, []error{ErrOldVersion, errors.ErrUnsupported}})
}

// serveAsLeader executes a RequireVersion or CompareStates request on the leader. A follower
// rejects such requests, with one exception: it forwards a request from AskToCompare to the leader.
func (r *Raft) serveAsLeader(ctx context.Context, req *ForwardRequest) *ForwardResponse {
	ctx, cancel := r.contextUntilStop(ctx, req.timeout(maxLeaderCall))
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
	wasInterrupted := err == ErrLeadershipTransferInProgress || err == ErrAbortedByRestore || errors.Is(err, errNotCommitted)
	if isDeposed(err) || wasInterrupted || r.isStopping() {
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
	how, failure := r.failureFlags(), &matchingError{text: string(r.Reason)}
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

// contextUntilStop derives a context from ctx that is canceled when the timeout expires or the node
// stops.
func (s *shared) contextUntilStop(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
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

// appendNoop proposes a no-op entry on this leader, and returns the entry's index once the local
// FSM has reached it.
func (s *shared) appendNoop(ctx context.Context, extensions []byte) (uint64, error) {
	f := newLogFuture(Log{Type: LogNoop, Extensions: extensions})
	defer context.AfterFunc(ctx, func() { f.respond(ctx.Err()) })()
	s.proposals.putUntil(ctx.Done(), f)
	if err := f.Error(); err != nil {
		return 0, err
	}
	return f.Index(), nil
}
