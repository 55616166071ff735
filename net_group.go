package raft

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft/internal/writequeue"
)

// This file is the transport of one Raft group among many that share a NetworkTransport. The dialing side of the
// shared connections is in net_group_link.go, the accepting side and the wire format in net_group_server.go.

// maxGroupName is the length of the longest name of a group, in bytes.
const maxGroupName = 255

// GroupTransport is the [Transport] of one Raft group on a shared [NetworkTransport]; see [NetworkTransport.Group].
type GroupTransport struct {
	net      *NetworkTransport
	name     string
	requests chan RPC
	closed   chan struct{}

	heartbeat  heartbeatHandler
	forwarded  forwardHandler
	lost       atomic.Pointer[func(ServerID)]
	unanswered atomic.Int64 // estimated memory of the received requests that have no answer yet

	// lastConsumed keeps incoming requests in order: it is closed when the latest one no longer waits for Consumer,
	// and the next one waits for that.
	lastConsumed atomic.Pointer[chan struct{}]
}

var (
	_ Transport          = (*GroupTransport)(nil)
	_ WithForwarding     = (*GroupTransport)(nil)
	_ WithConnectionLoss = (*GroupTransport)(nil)
	_ WithClose          = (*GroupTransport)(nil)
)

// Group returns the transport of the Raft group with this name, which talks to the groups of the same name on other
// NetworkTransports. All groups share n's port, TLS and limits, and one connection to each other server; requests above
// 64 KiB share a second one, and each snapshot has its own. Servers of hashicorp/raft know no groups.
//
// Group fails if the name is longer than 255 bytes, or has a transport that is not closed yet.
// Package raftgroups is the easy way to run groups.
func (n *NetworkTransport) Group(name string) (*GroupTransport, error) {
	if len(name) > maxGroupName {
		return nil, fmt.Errorf("the name of a group has %d bytes, at most %d are allowed", len(name), maxGroupName)
	}
	n.groups.mu.Lock()
	defer n.groups.mu.Unlock()
	switch {
	case n.IsShutdown():
		return nil, ErrTransportShutdown
	case n.groups.open[name] != nil:
		return nil, fmt.Errorf("group %q has a transport already: close that first", name)
	case n.groups.open == nil:
		n.groups.open, n.groups.links = map[string]*GroupTransport{}, map[linkKey]*groupLink{}
	}
	g := &GroupTransport{net: n, name: name, requests: make(chan RPC), closed: make(chan struct{})}
	n.groups.open[name] = g
	return g, nil
}

// groupTable holds the groups of a NetworkTransport and the connections that they share.
type groupTable struct {
	unanswered atomic.Int64 // estimated memory of all groups' received requests that have no answer yet

	mu    sync.RWMutex
	open  map[string]*GroupTransport
	links map[linkKey]*groupLink
}

// find returns the transport of a group, or nil if the group is not open.
func (t *groupTable) find(name []byte) *GroupTransport {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.open[string(name)]
}

// reportLoss tells every group that a server has ended a shared connection. Each handler gets a goroutine, so that
// a node that hangs delays no other.
func (t *groupTable) reportLoss(from ServerID) {
	t.mu.RLock()
	groups := slices.Collect(maps.Values(t.open))
	t.mu.RUnlock()
	for _, g := range groups {
		if lost := g.lost.Load(); lost != nil && *lost != nil {
			g.net.spawn(func() {
				if last := g.lastConsumed.Load(); last != nil {
					<-*last // entries that arrived after the news would make the leader seem alive
				}
				(*lost)(from)
			})
		}
	}
}

// Close closes one Raft group's transport: its calls return [ErrTransportShutdown], and its name can be used
// again. The other groups go on.
func (g *GroupTransport) Close() error {
	t := &g.net.groups
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.open[g.name] == g {
		delete(t.open, g.name)
		close(g.closed)
	}
	return nil
}

// Consumer returns the channel of the group's incoming requests. It is never closed.
func (g *GroupTransport) Consumer() <-chan RPC { return g.requests }

// LocalAddr returns the address of the shared transport.
func (g *GroupTransport) LocalAddr() ServerAddress { return g.net.LocalAddr() }

// EncodePeer encodes a server's address for use in messages, as the shared transport does.
func (g *GroupTransport) EncodePeer(id ServerID, addr ServerAddress) []byte {
	return g.net.EncodePeer(id, addr)
}

// DecodePeer decodes a server's address from its encoding in a message.
func (g *GroupTransport) DecodePeer(buf []byte) ServerAddress { return g.net.DecodePeer(buf) }

// SetHeartbeatHandler delivers the group's incoming heartbeats to cb instead of Consumer. Each call of cb has a
// goroutine of its own.
func (g *GroupTransport) SetHeartbeatHandler(cb func(rpc RPC)) { g.heartbeat.set(cb) }

// SetForwardHandler sets the function that handles the requests that other servers forward to this one. Each call
// of cb has a goroutine of its own.
func (g *GroupTransport) SetForwardHandler(cb func(rpc RPC)) { g.forwarded.set(cb) }

// SetConnectionLossHandler sets the function to call with a server's ID when that server has closed its last
// replication connection to this one; see [WithConnectionLoss].
func (g *GroupTransport) SetConnectionLossHandler(cb func(from ServerID)) { g.lost.Store(&cb) }

func (g *GroupTransport) maxRPCsInFlight() int { return g.net.inFlight }

// AppendEntries sends log entries or a heartbeat to a server and waits for the response. Like all calls, it fails
// with an error that matches syscall.ECONNREFUSED if the group is not open on the other server.
func (g *GroupTransport) AppendEntries(id ServerID, target ServerAddress, args *AppendEntriesRequest, resp *AppendEntriesResponse) error {
	return callGroup(context.Background(), g, id, target, rpcAppendEntries, args, resp)
}

// RequestVote asks a server for its vote and waits for the response.
func (g *GroupTransport) RequestVote(id ServerID, target ServerAddress, args *RequestVoteRequest, resp *RequestVoteResponse) error {
	return callGroup(context.Background(), g, id, target, rpcRequestVote, args, resp)
}

// RequestPreVote asks a server whether it would grant a vote, and waits for the response.
func (g *GroupTransport) RequestPreVote(id ServerID, target ServerAddress, args *RequestPreVoteRequest, resp *RequestPreVoteResponse) error {
	return callGroup(context.Background(), g, id, target, rpcRequestPreVote, args, resp)
}

// TimeoutNow asks a server to start an election at once, and waits for the response.
func (g *GroupTransport) TimeoutNow(id ServerID, target ServerAddress, args *TimeoutNowRequest, resp *TimeoutNowResponse) error {
	return callGroup(context.Background(), g, id, target, rpcTimeoutNow, args, resp)
}

// Forward asks another server to perform an operation, such as appending commands, and waits for the response
// until ctx is done. It delivers the request at most once.
func (g *GroupTransport) Forward(ctx context.Context, id ServerID, target ServerAddress, args *ForwardRequest, resp *ForwardResponse) error {
	return callGroup(ctx, g, id, target, rpcForward, args, resp)
}

// InstallSnapshot sends a snapshot to the group's node on another server and waits for the response, like
// [NetworkTransport.InstallSnapshot].
func (g *GroupTransport) InstallSnapshot(id ServerID, target ServerAddress, args *InstallSnapshotRequest, resp *InstallSnapshotResponse, data io.Reader) error {
	if err := args.checkSize(); err != nil {
		return err
	}
	if isClosed(g.closed) {
		return ErrTransportShutdown
	}
	c, err := g.net.dialGroups(id, g.net.address(id, target))
	if err != nil {
		return err
	}
	done := make(chan struct{})
	defer close(done)
	g.net.spawn(func() {
		select {
		case <-g.closed:
		case <-done:
		}
		g.net.pool.discard(c)
	})
	writeCallPrefix(c.w, 1, g.name)
	return g.net.installOver(c, args, resp, data)
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// callGroup sends a request and waits for its answer. The link decodes into a response of its own, because an answer
// may arrive after the caller has given up.
func callGroup[R any, P interface {
	*R
	wireMessage
}](ctx context.Context, g *GroupTransport, id ServerID, target ServerAddress, t rpcType, req wireMessage, resp P) error {
	if isClosed(g.closed) {
		return withoutEffect(ErrTransportShutdown)
	}
	answer := P(new(R))
	c := g.net.linkTo(id, target, isBulk(req)).send(g.name, t, req, answer)
	select {
	case <-c.done:
	case <-g.closed:
		c.fail(ErrTransportShutdown)
	case <-ctx.Done():
		c.fail(ctx.Err())
	}
	if <-c.done; c.isAnswered {
		*resp = *answer
	}
	return c.err
}

// groupPipeline sends one group's AppendEntries requests over the shared connections without waiting for the
// responses. It has a goroutine only while requests are under way.
type groupPipeline struct {
	group    *GroupTransport
	to       Server
	slots    chan struct{} // semaphore that limits the number of unanswered requests
	sent     writequeue.Queue[pipedCall]
	finished chan AppendFuture
	end      pipelineEnd

	mu   sync.Mutex // serializes AppendEntries
	last *groupCall // the most recent request; nil before the first
}

// pipedCall is an AppendEntries request in flight in a group's pipeline.
type pipedCall struct {
	future *pendingAppend
	call   *groupCall
	answer AppendEntriesResponse
}

// AppendEntriesPipeline opens a session that sends entries to a server without waiting for the responses. Unlike
// [NetworkTransport.AppendEntriesPipeline] it needs no connection of its own.
func (g *GroupTransport) AppendEntriesPipeline(id ServerID, target ServerAddress) (AppendPipeline, error) {
	switch {
	case g.net.inFlight < 2:
		return nil, ErrPipelineReplicationNotSupported
	case isClosed(g.closed):
		return nil, ErrTransportShutdown
	}
	return &groupPipeline{
		group: g, to: Server{ID: id, Address: target}, end: newPipelineEnd(),
		slots: make(chan struct{}, g.net.inFlight), finished: make(chan AppendFuture, g.net.inFlight),
	}, nil
}

func (p *groupPipeline) AppendEntries(args *AppendEntriesRequest, resp *AppendEntriesResponse) (AppendFuture, error) {
	select {
	case p.slots <- struct{}{}:
	case <-p.end.broken:
	}
	if isClosed(p.group.closed) {
		p.end.fail(ErrTransportShutdown)
	}
	if err := p.end.failure(); err != nil {
		return nil, err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	c := &pipedCall{future: newPendingAppend(args, resp)}
	c.call = p.linkFor(args).send(p.group.name, rpcAppendEntries, args, &c.answer)
	p.last = c.call
	if p.sent.Add(c) {
		go p.complete()
	}
	return c.future, nil
}

// linkFor chooses the shared connection for a pipeline's next request: the ordinary one, or the one for large
// requests. Requests arrive in order only within one connection, so the pipeline changes it only when the previous
// request has been answered. A large request waits for that.
func (p *groupPipeline) linkFor(args *AppendEntriesRequest) *groupLink {
	if p.last != nil && !isClosed(p.last.done) {
		if p.last.link.isBulk || !isBulk(args) {
			return p.last.link
		}
		<-p.last.done
	}
	return p.group.net.linkTo(p.to.ID, p.to.Address, isBulk(args))
}

// complete waits for the responses to a pipeline's requests, in the order sent, and passes their futures to
// Consumer. It returns when none is left.
func (p *groupPipeline) complete() {
	for done := false; !done; done, _ = p.sent.Rest() {
		for c := p.sent.Next(); c != nil; c = p.sent.Next() {
			p.await(c)
			<-p.slots
			select {
			case p.finished <- c.future:
			case <-p.end.closed:
			case <-p.group.closed:
			}
		}
	}
}

// await waits for the response to one pipelined request and completes its future. A request without an answer
// breaks the pipeline; a refusal does not.
func (p *groupPipeline) await(c *pipedCall) {
	select {
	case <-c.call.done:
	case <-p.end.broken:
		c.call.fail(p.end.failure())
	case <-p.group.closed:
		c.call.fail(ErrTransportShutdown)
	}
	if <-c.call.done; !c.call.isAnswered {
		p.end.fail(c.call.err)
		c.future.fail(c.call.err)
		return
	}
	*c.future.resp = c.answer
	c.future.respond(c.call.err)
}

func (p *groupPipeline) Consumer() <-chan AppendFuture { return p.finished }

func (p *groupPipeline) Close() error {
	p.end.abandon()
	p.end.fail(ErrPipelineShutdown)
	return nil
}
