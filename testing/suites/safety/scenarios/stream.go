package main

import (
	"fmt"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/raft"
)

// This file gives the network connections, so that a library's own NetworkTransport can run in
// virtual time. They behave as those of TCP do: a cut link holds bytes back until it is healed, and
// an address without a process refuses connections.

// resendAfter is how long a connection waits before it sends a lost packet again.
const resendAfter = 200 * time.Millisecond

// detour is how much longer a delayed packet takes.
const detour = 100 * time.Millisecond

// line describes every link of a network.
type line struct {
	delay time.Duration // in each direction

	// rate is in bytes a second in each direction, shared by all connections; 0 for no limit.
	rate int
}

// name is a net.Addr that is a host name rather than an IP address.
type name string

func (name) Network() string  { return "tcp" }
func (n name) String() string { return string(n) }

// port is the [raft.StreamLayer] of one process.
type port struct {
	net        *network
	addr       raft.ServerAddress
	advertised name
	accepted   chan net.Conn
	closed     chan struct{}

	mu    sync.Mutex
	conns []net.Conn
}

// listen returns a new port for an address, and replaces any earlier one.
func (n *network) listen(addr raft.ServerAddress) *port {
	p := &port{net: n, addr: addr, advertised: name(addr), accepted: make(chan net.Conn), closed: make(chan struct{})}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.advertisesBindAddresses { // the ports differ, since hashicorp/raft votes for addresses
		p.advertised = name(fmt.Sprint("[::]:", 7000+int(addr[len(addr)-1])))
	}
	n.ports[addr] = p
	return p
}

func (p *port) Addr() net.Addr { return p.advertised }

func (p *port) Accept() (net.Conn, error) {
	select {
	case c := <-p.accepted:
		return c, nil
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

// Close closes all connections too, as the end of a process does.
func (p *port) Close() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.isClosed() {
		close(p.closed)
	}
	for _, c := range p.conns {
		c.Close()
	}
	return nil
}

func (p *port) isClosed() bool {
	select {
	case <-p.closed:
		return true
	default:
		return false
	}
}

// adopt makes a connection end with this port.
func (p *port) adopt(c net.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.conns = append(p.conns, c); p.isClosed() {
		c.Close()
	}
}

func (p *port) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	n := p.net
	for end := time.Now().Add(timeout); !p.isClosed() && !n.hasProxy && n.fateOf(p.addr, to, 0) == dropped; {
		if time.Sleep(min(resendAfter, time.Until(end))); !time.Now().Before(end) {
			return nil, &net.OpError{Op: "dial", Net: "tcp", Err: os.ErrDeadlineExceeded}
		}
	}
	time.Sleep(2 * n.transmit(p.addr, to, 0))
	if p.isClosed() {
		return nil, net.ErrClosed
	}
	own, theirs := n.connect(p.addr, to)
	target, fate := n.portAt(to), n.fateOf(p.addr, to, 0)
	if target != nil && (fate == delivered || fate == delayed || fate == dropped && !n.hasProxy) {
		select {
		case target.accepted <- theirs:
			target.adopt(theirs)
			p.adopt(own)
			return own, nil
		case <-target.closed:
		}
	}
	if n.hasProxy || fate == hungUp {
		own.isHungUp = true
		return own, nil
	}
	return nil, &net.OpError{Op: "dial", Net: "tcp", Err: os.NewSyscallError("connect", syscall.ECONNREFUSED)}
}

func (n *network) portAt(addr raft.ServerAddress) *port {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.ports[addr]
}

// fate says how the network treats a packet.
type fate int

const (
	delivered fate = iota
	dropped        // the sender repeats the packet
	hungUp         // a proxy closes the connection
	rejected       // a new connection is refused, and an existing one works
	delayed        // the packet takes a detour
)

// fateOf returns the fate of a packet in either direction of a connection.
func (n *network) fateOf(dialer, target raft.ServerAddress, size int) fate {
	switch {
	case n.filter != nil:
		return n.filter(dialer, target, size)
	case n.isCut(dialer, target):
		return dropped
	default:
		return delivered
	}
}

// transmit waits until a link has had time for size bytes, and returns the link's delay.
func (n *network) transmit(from, to raft.ServerAddress, size int) time.Duration {
	n.mu.Lock()
	line, link := n.line, [2]raft.ServerAddress{from, to}
	var wait time.Duration
	if line.rate > 0 && size > 0 {
		wait = max(time.Until(n.busyUntil[link]), 0) + time.Duration(size)*time.Second/time.Duration(line.rate)
		n.busyUntil[link] = time.Now().Add(wait)
	}
	n.mu.Unlock()
	if time.Sleep(wait); n.fateOf(from, to, 0) == delayed {
		return line.delay + detour
	}
	return line.delay
}

// shape changes the speed of all links.
func (n *network) shape(l line) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.line = l
}
