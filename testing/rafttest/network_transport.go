package rafttest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/internal/gate"
)

// This file has endpoint, the transport of one server in a Network.

// inboxSize is the capacity of the Consumer channel. Further requests wait in the endpoint's
// backlog.
const inboxSize = 128

var (
	errTimeout      = errors.New("no answer in time")
	errNegativeSize = errors.New("a snapshot of negative size")
)

type endpoint struct {
	// Immutable.
	net  *Network
	addr raft.ServerAddress

	// Safe for any goroutine.
	requests chan raft.RPC
	paused   gate.Gate     // blocks the server's request handlers and log calls while it is paused
	closed   chan struct{} // closed by Close
	closing  sync.Once

	// Guarded by the lock of the network.

	// backlog holds the incoming requests that wait for space in the Consumer channel; pump moves
	// them there.
	backlog []raft.RPC

	heartbeat func(raft.RPC) // handles heartbeats; may be nil
	forwarded func(raft.RPC) // handles forwarded requests; may be nil

	// batches handles a Coordinator's batched heartbeats; may be nil.
	batches func(raft.RPC)

	lost func(raft.ServerID) // is called when a peer's connection closes; may be nil

	// sources holds the servers that have sent AppendEntries here, by address.
	sources map[raft.ServerAddress]raft.ServerID
}

var (
	_ raft.Transport          = (*endpoint)(nil)
	_ raft.WithPreVote        = (*endpoint)(nil)
	_ raft.WithForwarding     = (*endpoint)(nil)
	_ raft.WithConnectionLoss = (*endpoint)(nil)
	_ raft.WithClose          = (*endpoint)(nil)
)

func newEndpoint(n *Network, addr raft.ServerAddress) *endpoint {
	return &endpoint{net: n, addr: addr, requests: make(chan raft.RPC, inboxSize), closed: make(chan struct{}),
		sources: map[raft.ServerAddress]raft.ServerID{}}
}

func (e *endpoint) Consumer() <-chan raft.RPC { return e.requests }

func (e *endpoint) LocalAddr() raft.ServerAddress { return e.addr }

func (e *endpoint) EncodePeer(_ raft.ServerID, addr raft.ServerAddress) []byte { return []byte(addr) }

func (e *endpoint) DecodePeer(b []byte) raft.ServerAddress { return raft.ServerAddress(b) }

// SetHeartbeatHandler sets cb as the handler for heartbeats. Each call of cb runs on a new
// goroutine.
func (e *endpoint) SetHeartbeatHandler(cb func(raft.RPC)) {
	f := e.net.lock()
	defer f.mu.Unlock()
	e.heartbeat = cb
}

// SetConnectionLossHandler sets the function to call when a peer closes its connection. Only peers
// that have sent AppendEntries to this endpoint are reported. Each call of cb runs on a new
// goroutine.
func (e *endpoint) SetConnectionLossHandler(cb func(raft.ServerID)) {
	f := e.net.lock()
	defer f.mu.Unlock()
	e.lost = cb
}

// SetForwardHandler sets cb as the handler for forwarded requests. Each call of cb runs on a new
// goroutine.
func (e *endpoint) SetForwardHandler(cb func(raft.RPC)) {
	f := e.net.lock()
	defer f.mu.Unlock()
	e.forwarded = cb
}

// Close disconnects the server: its pending calls fail, and requests to it are refused.
func (e *endpoint) Close() error {
	e.close()
	return nil
}

func (e *endpoint) close() {
	f := e.net.lock()
	defer f.mu.Unlock()
	e.leave(f)
}

// leave closes a server's transport, and reports a lost connection to each peer that has received
// AppendEntries from this server. The caller holds the network's lock.
func (e *endpoint) leave(f *fabric) {
	e.closing.Do(func() {
		close(e.closed)
		f.endConnections(e.addr)
	})
}

// endConnections reports that the connections from the given address have closed. It notifies every
// server that has received AppendEntries from that address. A notification can be lost like any
// message.
func (f *fabric) endConnections(from raft.ServerAddress) {
	for to, peer := range f.endpoints {
		id, ok := peer.sources[from]
		if !ok {
			continue
		}
		delete(peer.sources, from)
		f.send(&packet{link: link{from, to}, stream: &stream{net: peer.net}, arrive: func(*fabric) {
			if peer.lost != nil && !peer.isClosed() {
				go peer.lost(id)
			}
		}})
	}
}

func (e *endpoint) isClosed() bool {
	select {
	case <-e.closed:
		return true
	default:
		return false
	}
}

// put passes a request to the server's handler or Consumer channel, without blocking. The caller
// holds the network's lock.
func (e *endpoint) put(rpc raft.RPC) {
	if e.heartbeat != nil && isHeartbeat(rpc.Command) {
		go e.beat(e.heartbeat, rpc)
		return
	}
	if req, ok := rpc.Command.(*raft.ForwardRequest); ok && e.forwarded != nil {
		handle := e.forwarded
		if req.Kind == raft.ForwardHeartbeats && e.batches != nil {
			handle = e.batches
		}
		go e.beat(handle, rpc)
		return
	}
	if len(e.backlog) == 0 {
		select {
		case e.requests <- rpc:
			return
		default:
			go e.pump()
		}
	}
	e.backlog = append(e.backlog, rpc)
}

// beat waits while the server is paused, then passes a request to its handler.
func (e *endpoint) beat(handle func(raft.RPC), rpc raft.RPC) {
	e.paused.Pass(e.closed)
	if !e.isClosed() {
		handle(rpc)
	}
}

// isHeartbeat reports whether req is an AppendEntries request without entries, log position or
// commit index.
func isHeartbeat(req any) bool {
	r, ok := req.(*raft.AppendEntriesRequest)
	return ok && r.Term != 0 && r.PrevLogEntry == 0 && r.PrevLogTerm == 0 && len(r.Entries) == 0 && r.LeaderCommitIndex == 0
}

// pump moves requests from the backlog to the Consumer channel until the backlog is empty.
func (e *endpoint) pump() {
	for more := true; more; {
		f := e.net.lock()
		rpc := e.backlog[0]
		f.mu.Unlock()
		select {
		case e.requests <- rpc:
		case <-e.closed:
			return
		}
		f = e.net.lock()
		e.backlog = slices.Delete(e.backlog, 0, 1)
		// If the backlog is empty, this goroutine exits; put starts a new one when needed.
		more = len(e.backlog) > 0
		f.mu.Unlock()
	}
}

func (e *endpoint) Forward(ctx context.Context, _ raft.ServerID, to raft.ServerAddress, args *raft.ForwardRequest, resp *raft.ForwardResponse) error {
	return e.callUntil(to, ctx.Done(), args, nil, resp)
}

func (e *endpoint) AppendEntries(_ raft.ServerID, to raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	return e.call(to, requestTimeout, args, nil, resp)
}

func (e *endpoint) RequestVote(_ raft.ServerID, to raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	return e.call(to, requestTimeout, args, nil, resp)
}

func (e *endpoint) RequestPreVote(_ raft.ServerID, to raft.ServerAddress, args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	return e.call(to, requestTimeout, args, nil, resp)
}

func (e *endpoint) TimeoutNow(_ raft.ServerID, to raft.ServerAddress, args *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse) error {
	return e.call(to, requestTimeout, args, nil, resp)
}

func (e *endpoint) InstallSnapshot(_ raft.ServerID, to raft.ServerAddress, args *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	if args.Size < 0 {
		return errNegativeSize
	}
	s := newSnapshotStream(e.net, link{e.addr, to}, io.LimitReader(data, args.Size))
	defer s.end()
	return e.call(to, snapshotTimeout, args, s, resp)
}

// call sends a request, waits at most limit for the response, and copies the response into resp.
func (e *endpoint) call[R any](to raft.ServerAddress, limit time.Duration, args any, data *snapshotStream, resp *R) error {
	expired := make(chan struct{})
	defer time.AfterFunc(limit, func() { close(expired) }).Stop()
	return e.callUntil(to, expired, args, data, resp)
}

func (e *endpoint) callUntil[R any](to raft.ServerAddress, expired <-chan struct{}, args any, data *snapshotStream, resp *R) error {
	x := newRoundTrip(e, to, args, &stream{net: e.net}, &stream{net: e.net})
	x.data = data
	if err := x.begin(); err != nil {
		return err
	}
	answer, failed := x.answer, data.failures()
	for {
		select {
		case a := <-answer:
			x.reply(a)
			answer = nil
		case a := <-x.back:
			return copyAnswer(a, resp)
		case err := <-failed:
			return err
		case <-e.closed:
			return raft.ErrTransportShutdown
		case <-expired:
			return fmt.Errorf("%s: %w", to, errTimeout)
		}
	}
}

// copyAnswer copies the body of a response into resp and returns its error. As on a real network, a
// remote error keeps only its text.
func copyAnswer[R any](a raft.RPCResponse, resp *R) error {
	var body R
	if b, ok := a.Response.(*R); ok && b != nil {
		body = *b
	}
	*resp = body
	// Local errors keep their type.
	if a.Error == nil || errors.Is(a.Error, raft.ErrNoEffect) || errors.Is(a.Error, syscall.ECONNREFUSED) {
		return a.Error
	}
	return errors.New(a.Error.Error())
}

// roundTrip tracks one request through the simulated network, and its response on the way back.
type roundTrip struct {
	link
	endpoint *endpoint // the sender's transport
	request  any
	data     *snapshotStream // nil unless the request is followed by a snapshot

	there, home *stream
	answer      chan raft.RPCResponse // buffered; the receiving server puts its response here

	// back is buffered, and gets the response once it has traveled back to the sender.
	back chan raft.RPCResponse
}

func newRoundTrip(e *endpoint, to raft.ServerAddress, args any, there, home *stream) *roundTrip {
	return &roundTrip{
		link: link{e.addr, to}, endpoint: e, request: copyRequest(args), there: there, home: home,
		answer: make(chan raft.RPCResponse, 1), back: make(chan raft.RPCResponse, 1),
	}
}

// begin passes the request to the hook of Intercept, and then sends it.
func (x *roundTrip) begin() error {
	if x.endpoint.isClosed() {
		return raft.ErrTransportShutdown
	}
	if err := x.endpoint.net.intercepted(x.link, x.request); err != nil {
		return err
	}
	x.send()
	return nil
}

// send puts the request on the network, and may also send a duplicate.
func (x *roundTrip) send() {
	f := x.endpoint.net.lock()
	defer f.mu.Unlock()
	if _, once := x.request.(*raft.ForwardRequest); !once && x.data == nil && f.happens(f.duplication) {
		// Make the duplicate first, because the receiver owns the request once it is sent.
		f.repeat(x)
	}
	f.send(&packet{link: x.link, stream: x.there, arrive: x.deliver})
}

// deliver passes the request to its receiver, or refuses it if the receiver is down. The caller
// holds the network's lock.
func (x *roundTrip) deliver(f *fabric) {
	peer := f.endpoints[x.to]
	if peer == nil || peer.isClosed() {
		f.counts.Refused++
		x.sendHome(f, raft.RPCResponse{Error: noConnection(x.to)})
		return
	}
	if a, ok := x.request.(*raft.AppendEntriesRequest); ok {
		peer.sources[x.from] = raft.ServerID(a.ID)
	}
	rpc := raft.RPC{Command: x.request, RespChan: x.answer}
	if x.data != nil {
		rpc.Reader = x.data
	}
	peer.put(rpc)
}

// noConnection is the error of a request to a server that is down.
type noConnection raft.ServerAddress

func (e noConnection) Error() string { return fmt.Sprintf("no connection to %s", string(e)) }

func (noConnection) Is(target error) bool {
	return target == raft.ErrNoEffect || target == syscall.ECONNREFUSED
}

// reply sends the response back through the network.
func (x *roundTrip) reply(a raft.RPCResponse) {
	f := x.endpoint.net.lock()
	defer f.mu.Unlock()
	x.sendHome(f, a)
}

func (x *roundTrip) sendHome(f *fabric, a raft.RPCResponse) {
	f.send(&packet{link: link{x.to, x.from}, stream: x.home, arrive: func(*fabric) { x.back <- a }})
}

// repeat schedules the delivery of a duplicate of a request after a random delay. Its response is
// discarded.
func (f *fabric) repeat(x *roundTrip) {
	f.counts.Duplicated++
	request := copyRequest(x.request)
	s := &stream{net: x.endpoint.net}
	s.under = append(s.under, &packet{link: x.link, stream: s, arrive: func(f *fabric) {
		if peer := f.endpoints[x.to]; peer != nil && !peer.isClosed() {
			peer.put(raft.RPC{Command: request, RespChan: make(chan raft.RPCResponse, 1)})
		}
	}})
	time.AfterFunc(span{0, maxLateness}.draw(f.rng), s.next)
}

// copyRequest returns a copy of a request. The copy shares the log entries with the original.
func copyRequest(args any) any {
	switch args := args.(type) {
	case *raft.AppendEntriesRequest:
		c := *args
		c.Entries = slices.Clone(args.Entries)
		return &c
	case *raft.RequestVoteRequest:
		return copyOf(args)
	case *raft.RequestPreVoteRequest:
		return copyOf(args)
	case *raft.TimeoutNowRequest:
		return copyOf(args)
	case *raft.ForwardRequest:
		return copyOf(args)
	case *raft.InstallSnapshotRequest:
		return copyOf(args)
	default:
		panic(fmt.Sprintf("rafttest: unknown request type %T", args))
	}
}

func copyOf[T any](v *T) *T {
	c := *v
	return &c
}
