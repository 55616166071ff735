package raft

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/hashicorp/raft/internal/frames"
	"github.com/hashicorp/raft/internal/msgpack"
	"github.com/hashicorp/raft/internal/ondemand"
	"github.com/hashicorp/raft/internal/writequeue"
)

// This file is the accepting side of the connections that groups share.
//
// The dialer's first byte is rpcGroups, and gets an empty answer. From then on, in MessagePack:
//
//	request:  call number, name of the group, a request as in wire.go
//	answer:   call number, callOutcome, and with callAnswered an answer as in wire.go
//	ping:     the call number 0 alone, in both directions
//
// An InstallSnapshot is the only request of its connection, and its answer has no prefix.
//
// The read loop never waits for a group: each request gets a goroutine, and beyond the limits below it is refused.

// rpcGroups is the first byte of a connection that carries the requests of many Raft groups.
const rpcGroups = rpcContinueSnapshot + 1

// pingNumber is the call number reserved for pings, which test whether a shared connection is alive.
const pingNumber = 0

// callOutcome says whether a request was answered by its Raft group, or refused because the group is absent or
// busy.
type callOutcome uint8

const (
	callAnswered callOutcome = iota
	callGroupAbsent
	callGroupBusy
)

const (
	// maxGroupUnanswered and maxGroupsUnanswered bound the memory of the requests that wait for an answer, for one
	// group and for all. One request may exceed them. Urgent requests have twice the limits, so entries can't crowd
	// them out.
	maxGroupUnanswered  = writequeue.MaxUnansweredBytes
	maxGroupsUnanswered = 16 * maxGroupUnanswered

	// goroutineCost is the estimated memory, in bytes, of the goroutine that serves a request. It counts toward the
	// limits on unanswered requests.
	goroutineCost = 8 << 10

	// maxUnwritten limits how many requests of one connection may have answers that are not written yet. At
	// this number the read loop waits: the dialer does not read.
	maxUnwritten = 2 * maxGroupsUnanswered / goroutineCost
)

// groupConn is an accepted connection that carries the requests of groups.
type groupConn struct {
	*serverConn
	answers   *frames.Queue
	unwritten chan struct{} // one element for each request whose answer is not written yet

	// Owned by the read loop.
	isWriting bool     // the write loop runs
	leader    ServerID // the server whose heartbeats arrive on this connection; empty before the first
}

// serveGroups reads the requests of groups until the connection ends. Like readOne, it returns io.EOF for an orderly end.
func (s *serverConn) serveGroups() error {
	_ = writeResponse(s.w, RPCResponse{}) // Flush reports the error
	err := s.w.Flush()
	c := &groupConn{serverConn: s, answers: frames.NewQueue(), unwritten: make(chan struct{}, maxUnwritten)}
	for err == nil {
		err = c.readCall()
	}
	if c.leader != "" && !c.isEnding() && (c.failed.Load() || !c.isDead()) {
		c.net.groups.reportLoss(c.leader)
	}
	return err
}

// readCall reads one request from a connection that groups share, and starts a goroutine that passes it to its
// group and queues the answer.
func (c *groupConn) readCall() error {
	select {
	case c.unwritten <- struct{}{}:
	case <-c.dead:
		return net.ErrClosed
	}
	if _, err := c.r.Peek(1); err != nil {
		return err
	}
	c.begun.Store(time.Now().UnixNano())
	number, g, req, err := c.decodeCall()
	defer c.in.release()
	if err != nil {
		return fmt.Errorf("decode request: %w", err)
	}
	if s, ok := req.(*InstallSnapshotRequest); ok {
		return c.serveSnapshot(g, s)
	}
	if !c.isWriting {
		c.isWriting = true
		c.net.goroutines.Go(func() { c.fail(c.answers.Run(c.w, c.dead)) })
	}
	if c.leader == "" && isFromLeader(req) {
		c.leader = ServerID(headerOf(req).ID)
	}
	switch cost := requestCost(req) + goroutineCost; {
	case number == pingNumber:
		c.queue(frames.Encode(writePing))
	case g == nil || c.net.IsShutdown(): // a follower that has seen another connection close must not find its leader alive
		c.answerCall(number, callGroupAbsent, RPCResponse{})
	case !g.admits(req):
		c.answerCall(number, callGroupBusy, RPCResponse{})
	default:
		g.addUnanswered(cost)
		deliver, answer := g.deliverer(req, c.dead), make(chan RPCResponse, 1)
		c.net.goroutines.Go(func() {
			ondemand.GrowStack(0)
			defer g.addUnanswered(-cost)
			deliver(RPC{Command: req, RespChan: answer})
			select {
			case resp := <-answer:
				c.answerCall(number, callAnswered, resp)
			case <-g.closed:
				c.answerCall(number, callAnswered, RPCResponse{Error: ErrTransportShutdown})
			case <-c.dead:
			}
		})
	}
	return nil
}

// decodeCall reads the next request from a shared connection, with its sequence number and the group g that it
// is for, and checks its sender against the TLS certificate (R29). A ping has no request, and g is nil if the
// group is not open.
func (c *groupConn) decodeCall() (number uint64, g *GroupTransport, req wireMessage, err error) {
	c.in.begin()
	defer c.in.end()
	if number = c.d.Uint(); number == pingNumber {
		return number, nil, nil, c.d.Err()
	}
	g = c.net.groups.find(c.d.BytesUpTo(maxGroupName))
	if req, err = readRequest(c.d, rpcType(c.d.Uint8())); err != nil {
		return 0, nil, nil, err
	}
	c.known = true
	if c.peer != nil {
		h := headerOf(req)
		h.ID, err = c.peer.Attest(h.ID)
	}
	return number, g, req, err
}

// isFromLeader reports whether a request is a heartbeat or a batch of them.
func isFromLeader(req wireMessage) bool {
	f, ok := req.(*ForwardRequest)
	return ok && f.Kind == ForwardHeartbeats || isSentAlone(req)
}

var errLateSnapshot = errors.New("a snapshot must be the only request of its connection")

// serveSnapshot hands a snapshot to its group, and ends the connection after the answer.
func (c *groupConn) serveSnapshot(g *GroupTransport, req *InstallSnapshotRequest) error {
	if c.isWriting {
		return errLateSnapshot
	}
	deliver := func(rpc RPC) { rpc.Respond(nil, errGroupAbsent) }
	if g != nil {
		deliver = g.deliverer(req, c.dead)
	}
	x := &exchange{answer: make(chan RPCResponse, 1), labels: rpcKinds[rpcInstallSnapshot].labels, cost: requestCost(req)}
	if err := c.readSnapshot(x, req, deliver); err != nil {
		return err
	}
	return io.EOF
}

// answerCall queues the answer to a request.
func (c *groupConn) answerCall(number uint64, outcome callOutcome, resp RPCResponse) {
	c.noteObeyed(resp)
	c.queue(frames.Encode(func(w *bufio.Writer) {
		_, _ = w.Write(msgpack.AppendUint(msgpack.AppendUint(w.AvailableBuffer(), number), uint64(outcome)))
		if outcome != callAnswered {
			return
		}
		if err := writeResponse(w, resp); err != nil { // a response of a foreign type; nothing of it was written
			_ = writeResponse(w, RPCResponse{Error: err})
		}
	}))
}

func (c *groupConn) queue(f *frames.Frame) {
	f.Owner = c
	c.answers.Put(f)
}

// Begin tells the write queue that a queued response should be written, which is always the case.
func (c *groupConn) Begin() bool { return true }

// Written frees a slot after a response has been written, so that the read loop may read another request.
func (c *groupConn) Written() { <-c.unwritten }

// admits reports whether a Raft group may accept another incoming request, given the memory that unanswered
// requests already use.
func (g *GroupTransport) admits(req wireMessage) bool {
	factor := int64(1)
	if isUrgent(req) {
		factor = 2
	}
	return g.unanswered.Load() < factor*maxGroupUnanswered && g.net.groups.unanswered.Load() < factor*maxGroupsUnanswered
}

func (g *GroupTransport) addUnanswered(cost int64) {
	g.unanswered.Add(cost)
	g.net.groups.unanswered.Add(cost)
}

// deliverer returns the function, to be called once, that gives a request to its handler or to Consumer. Requests come
// out of Consumer in the order of the calls of deliverer, whichever goroutines deliver them.
func (g *GroupTransport) deliverer(req wireMessage, dead <-chan struct{}) func(RPC) {
	if handle := g.heartbeat.of(req); handle != nil {
		return handle
	}
	if handle := g.forwarded.of(req); handle != nil {
		return handle
	}
	consumed := make(chan struct{})
	previous := g.lastConsumed.Swap(&consumed)
	return func(rpc RPC) {
		defer close(consumed)
		if previous != nil {
			<-*previous
		}
		select {
		case g.requests <- rpc:
		case <-g.closed:
			rpc.Respond(nil, ErrTransportShutdown)
		case <-dead:
		}
	}
}
