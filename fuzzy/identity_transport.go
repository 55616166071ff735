package fuzzy

import (
	"context"
	"io"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/clusterid"
)

// This file has the transport that the servers use in the random scenarios. The transport can route
// an address to any server, and can remove the Cluster field from messages. Each request first goes
// to the scenario's checker, which implements the judge interface and may block the request.

// judge watches the calls between servers. Its methods run on the servers' goroutines.
type judge interface {
	// admits is called before a request is sent, and reports whether the request may reach its
	// receiver.
	admits(c *call) bool

	// answered is called when the call has ended. It may set c.err, so that the answer is lost.
	answered(c *call)
}

// call is a request to a server, with its outcome.
type call struct {
	from, to          *transport
	request, response any
	err               error
}

// isAccepted reports whether the receiver has granted a vote, acknowledged entries or a
// snapshot, or served a forwarded request.
func (c *call) isAccepted() bool {
	if c.err != nil {
		return false
	}
	switch resp := c.response.(type) {
	case *raft.AppendEntriesResponse:
		return resp.Success
	case *raft.InstallSnapshotResponse:
		return resp.Success
	case *raft.RequestVoteResponse:
		return resp.Granted
	case *raft.RequestPreVoteResponse:
		// AddServer's probe is a pre-vote without a cluster ID or a new term, and does not count.
		req := c.request.(*raft.RequestPreVoteRequest)
		return resp.Granted && req.Term != req.LastLogTerm
	case *raft.ForwardResponse:
		// A server tells any caller its identity and its status, so those requests do not count.
		kind := c.request.(*raft.ForwardRequest).Kind
		return len(resp.Reason) == 0 && kind != raft.ForwardIdentity && kind != raft.ForwardStatus
	}
	return false
}

// isRefused reports whether the receiver or the sender has rejected the other as a server of
// another cluster.
func (c *call) isRefused() bool {
	const refusal = "belongs to another cluster"
	resp, isForwarded := c.response.(*raft.ForwardResponse)
	// For a forwarded request, the error may mean that a third server was rejected.
	if c.err != nil {
		return !isForwarded && strings.Contains(c.err.Error(), refusal)
	}
	return isForwarded && strings.Contains(string(resp.Reason), refusal) || tagIn(c.request).Refuses(tagIn(c.response), false)
}

func clusterField(message any) reflect.Value {
	return reflect.ValueOf(message).Elem().FieldByName("Cluster")
}

func tagIn(message any) clusterid.Tag { return clusterid.Tag(clusterField(message).Uint()) }

// endpoint is a transport of a rafttest.Network.
type endpoint interface {
	raft.Transport
	raft.WithPreVote
	raft.WithForwarding
	raft.WithConnectionLoss
	raft.WithClose
}

// transport is the transport of one server, from the server's start until it stops.
type transport struct {
	endpoint
	site  *site
	id    raft.ServerID
	drive *drive
	place
	version
	owner atomic.Pointer[raft.Raft] // nil while the server starts
}

// connect returns a new transport for a server, and routes the server's address to that transport.
func (s *site) connect(srv *server) *transport {
	t := &transport{
		endpoint: s.network.Join(raft.ServerAddress(srv.name)).(endpoint),
		site:     s, id: srv.id, drive: srv.drive, place: srv.place, version: srv.version,
	}
	s.routes.Store(srv.addr, t)
	return t
}

func (t *transport) String() string { return t.drive.name + " at " + string(t.addr) }

func (t *transport) LocalAddr() raft.ServerAddress { return t.addr }

// resolve returns the transport that an address leads to, or nil.
func (t *transport) resolve(addr raft.ServerAddress) *transport {
	found, _ := t.site.routes.Load(addr)
	to, _ := found.(*transport)
	return to
}

// nowhere is an address of the rafttest.Network at which no server listens.
const nowhere raft.ServerAddress = "nowhere"

// exchange lets the judge check a request, and then calls send with the request and the receiver's
// address on the rafttest.Network.
func exchange[Request any](t *transport, addr raft.ServerAddress, req *Request, resp any, send func(raft.ServerAddress, *Request) error) error {
	if t.addressOf(readReplica) == addr && t.drive.lineage.survivor != readReplica && slices.Contains(votersOf(t.owner.Load()), readReplica) {
		t.site.fail(unwantedVote, "%s lists it as a voter", t)
	}
	c := &call{from: t, to: t.resolve(addr), request: req, response: resp}
	if c.to == nil || !t.site.judge.admits(c) {
		return send(nowhere, req)
	}
	if t.dropsRequests || c.to.dropsRequests {
		bare := *req
		req = &bare
		clusterField(req).SetZero()
	}
	c.err = send(raft.ServerAddress(c.to.drive.name), req)
	if t.dropsResponses || c.to.dropsResponses {
		clusterField(resp).SetZero()
	}
	t.site.judge.answered(c)
	return c.err
}

func (t *transport) AppendEntries(id raft.ServerID, addr raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	return exchange(t, addr, req, resp, func(to raft.ServerAddress, req *raft.AppendEntriesRequest) error {
		return t.endpoint.AppendEntries(id, to, req, resp)
	})
}

func (t *transport) RequestVote(id raft.ServerID, addr raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	return exchange(t, addr, req, resp, func(to raft.ServerAddress, req *raft.RequestVoteRequest) error {
		return t.endpoint.RequestVote(id, to, req, resp)
	})
}

func (t *transport) RequestPreVote(id raft.ServerID, addr raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	return exchange(t, addr, req, resp, func(to raft.ServerAddress, req *raft.RequestPreVoteRequest) error {
		return t.endpoint.RequestPreVote(id, to, req, resp)
	})
}

func (t *transport) Forward(ctx context.Context, id raft.ServerID, addr raft.ServerAddress, req *raft.ForwardRequest, resp *raft.ForwardResponse) error {
	return exchange(t, addr, req, resp, func(to raft.ServerAddress, req *raft.ForwardRequest) error {
		return t.endpoint.Forward(ctx, id, to, req, resp)
	})
}

func (t *transport) InstallSnapshot(id raft.ServerID, addr raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	return exchange(t, addr, req, resp, func(to raft.ServerAddress, req *raft.InstallSnapshotRequest) error {
		err := t.endpoint.InstallSnapshot(id, to, req, resp, data)
		if err == nil && resp.Success {
			t.site.count(snapshotSent)
		}
		return err
	})
}

// TimeoutNow bypasses the test's cluster ID checks, because a TimeoutNowRequest has no Cluster
// field.
func (t *transport) TimeoutNow(id raft.ServerID, addr raft.ServerAddress, req *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse) error {
	to := nowhere
	if peer := t.resolve(addr); peer != nil {
		to = raft.ServerAddress(peer.drive.name)
	}
	return t.endpoint.TimeoutNow(id, to, req, resp)
}

// AppendEntriesPipeline opens no pipeline, because pipelined requests would bypass the test's
// checks (the judge).
func (t *transport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}
