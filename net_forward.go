package raft

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"
)

// This file is how a NetworkTransport carries what servers pass on to each other: by connections of its
// own, so that a version that does not know such requests hangs up on nothing else, and a leader that
// takes no more commands delays nothing else. Nothing is sent twice: whether a request that got no answer
// has arrived only its sender can find out.

// maxForwardIdle is how many connections to a server wait for the next request.
const maxForwardIdle = 2

// forwardPool has the connections that are idle.
type forwardPool struct {
	mu   sync.Mutex
	idle map[ServerAddress][]*forwardConn
}

// forwardConn is a connection on which one request at a time is answered. Its read loop sees it end
// while it is idle: a request on it would be lost, and nobody could say so.
type forwardConn struct {
	*peerConn
	answers chan forwardAnswer // has room for the one that is waited for
	dead    chan struct{}      // closed when nothing more can be read
}

type forwardAnswer struct {
	resp    *ForwardResponse
	refusal string
	err     error
}

// Forward implements [WithForwarding].
func (n *NetworkTransport) Forward(ctx context.Context, id ServerID, target ServerAddress, args *ForwardRequest, resp *ForwardResponse) error {
	addr := target
	if id != "" {
		addr = n.address(id, target)
	}
	err := n.forwardOnce(ctx, id, addr, args, resp)
	if n.tls.learn(addr, err) {
		err = n.forwardOnce(ctx, id, addr, args, resp) // all that the other end has read is that there was no TLS
	}
	return err
}

func (n *NetworkTransport) forwardOnce(ctx context.Context, id ServerID, addr ServerAddress, args *ForwardRequest, resp *ForwardResponse) error {
	c, err := n.forwardConn(ctx, id, addr)
	if err != nil {
		return withoutEffect(err)
	}
	stop := context.AfterFunc(ctx, func() { n.pool.discard(c.peerConn) })
	defer stop()
	writeRequest(c.w, rpcForward, args)
	if err := c.w.Flush(); err != nil {
		n.pool.discard(c.peerConn)
		return n.forwardCause(ctx, err)
	}
	_ = c.conn.SetWriteDeadline(time.Time{}) // with some StreamLayers it is that of the answer, too
	a := <-c.answers
	if a.err != nil {
		n.pool.discard(c.peerConn)
		if ctx.Err() != nil { // the connection may have died in silence, and the others with it
			for c := n.forwards.take(addr); c != nil; c = n.forwards.take(addr) {
				n.pool.discard(c.peerConn)
			}
		}
		return n.forwardCause(ctx, a.err)
	}
	if stop() {
		isElsewhere := id == "" && string(a.resp.Addr) != string(addr) // the name may lead to the right server next time
		n.keepForward(c, isElsewhere || isOfAnother(id, a.resp) || a.refusal == errTLSOnly.Error())
	}
	*resp = *a.resp
	return refused(a.refusal)
}

func (n *NetworkTransport) forwardCause(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return n.cause(err)
}

// forwardConn returns a connection to a server, an idle one if there is one that lives.
func (n *NetworkTransport) forwardConn(ctx context.Context, id ServerID, addr ServerAddress) (*forwardConn, error) {
	for c := n.forwards.take(addr); c != nil; c = n.forwards.take(addr) {
		if !c.isDead() && c.generation == n.pool.current() && (c.peer == nil || id == "" || c.peer.Includes([]byte(id))) {
			return c, nil
		}
		n.pool.discard(c.peerConn)
	}
	type result struct {
		conn *peerConn
		err  error
	}
	dialed := make(chan result)
	if !n.spawn(func() {
		c, err := n.dial(id, addr)
		select {
		case dialed <- result{c, err}:
		case <-ctx.Done():
			if err == nil {
				n.keepLate(c)
			}
		}
	}) {
		return nil, ErrTransportShutdown
	}
	select {
	case r := <-dialed:
		if r.err != nil {
			return nil, r.err
		}
		return n.startForward(r.conn)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// keepLate keeps a connection that was there too late for its request: the next one would not wait longer.
func (n *NetworkTransport) keepLate(p *peerConn) {
	if c, err := n.startForward(p); err == nil {
		n.keepForward(c, false)
	}
}

func (n *NetworkTransport) startForward(p *peerConn) (*forwardConn, error) {
	c := &forwardConn{p, make(chan forwardAnswer, 1), make(chan struct{})}
	if !n.spawn(c.readLoop) {
		n.pool.discard(p)
		return nil, ErrTransportShutdown
	}
	return c, nil
}

// keepForward keeps a connection for the next request, unless that would need another one.
func (n *NetworkTransport) keepForward(c *forwardConn, isUseless bool) {
	if isUseless || !n.forwards.put(c) {
		n.pool.discard(c.peerConn)
	}
	for _, c := range n.forwards.removeDead() {
		n.pool.discard(c.peerConn)
	}
}

// readLoop reads answers until the connection ends.
func (c *forwardConn) readLoop() {
	for {
		a := forwardAnswer{resp: new(ForwardResponse)}
		a.refusal, a.err = c.receive(a.resp)
		if a.err != nil {
			close(c.dead)
			c.conn.Close() // perhaps nobody calls this address any more
		}
		select {
		case c.answers <- a:
		default: // nobody has asked for so much
			a.err = errUnasked
			c.conn.Close()
		}
		if a.err != nil {
			return
		}
	}
}

var errUnasked = errors.New("more answers than requests")

func (c *forwardConn) isDead() bool {
	select {
	case <-c.dead:
		return true
	default:
		return len(c.answers) > 0
	}
}

func (p *forwardPool) take(addr ServerAddress) *forwardConn {
	p.mu.Lock()
	defer p.mu.Unlock()
	idle := p.idle[addr]
	if len(idle) == 0 {
		return nil
	}
	c := idle[len(idle)-1]
	p.idle[addr] = slices.Delete(idle, len(idle)-1, len(idle))
	return c
}

// put keeps a connection for the next request, unless there are enough.
func (p *forwardPool) put(c *forwardConn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.idle[c.addr]) >= maxForwardIdle {
		return false
	}
	if p.idle == nil {
		p.idle = map[ServerAddress][]*forwardConn{}
	}
	p.idle[c.addr] = append(p.idle[c.addr], c)
	return true
}

// removeDead returns the idle connections that have ended, at any address: servers move.
func (p *forwardPool) removeDead() (dead []*forwardConn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for addr, idle := range p.idle {
		alive := idle[:0]
		for _, c := range idle {
			if c.isDead() {
				dead = append(dead, c)
			} else {
				alive = append(alive, c)
			}
		}
		clear(idle[len(alive):])
		if p.idle[addr] = alive; len(alive) == 0 {
			delete(p.idle, addr)
		}
	}
	return dead
}

// closeForwards closes the idle connections.
func (n *NetworkTransport) closeForwards() {
	n.forwards.mu.Lock()
	idle := n.forwards.idle
	n.forwards.idle = nil
	n.forwards.mu.Unlock()
	for _, conns := range idle {
		for _, c := range conns {
			n.pool.discard(c.peerConn)
		}
	}
}

// SetForwardHandler implements [WithForwarding]. cb is called on the goroutine that reads from the sender's
// connection.
func (n *NetworkTransport) SetForwardHandler(cb func(rpc RPC)) { n.forwarded.set(cb) }

// forwardHandler is a transport's place for the function of WithForwarding.SetForwardHandler.
type forwardHandler struct{ atomicHandler }

// of returns the function if there is one and req is for it, else nil.
func (h *forwardHandler) of(req interface{}) func(RPC) {
	if _, ok := req.(*ForwardRequest); !ok {
		return nil
	}
	return h.get()
}
