package main

import (
	"net"
	"os"
	"slices"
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

// line describes every link of a network.
type line struct {
	delay time.Duration // in each direction

	// rate is in bytes a second in each direction, shared by all connections; 0 for no limit.
	rate int
}

// port is the [raft.StreamLayer] of one process.
type port struct {
	net      *network
	addr     raft.ServerAddress
	accepted chan net.Conn
	closed   chan struct{}

	mu    sync.Mutex
	conns []net.Conn
}

// listen returns a new port for an address, and replaces any earlier one.
func (n *network) listen(addr raft.ServerAddress) *port {
	p := &port{net: n, addr: addr, accepted: make(chan net.Conn), closed: make(chan struct{})}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.ports[addr] = p
	return p
}

func (p *port) Addr() net.Addr { return name(p.addr) }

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

// open returns a new connection of this port, and the end at which the network carries it on.
func (p *port) open() (own, far net.Conn) {
	own, far = net.Pipe()
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.conns = append(p.conns, own); p.isClosed() {
		own.Close()
	}
	return own, far
}

func (p *port) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	if p.isClosed() {
		return nil, net.ErrClosed
	}
	for end := time.Now().Add(timeout); p.net.isCut(p.addr, to); time.Sleep(min(resendAfter, time.Until(end))) {
		if !time.Now().Before(end) {
			return nil, &net.OpError{Op: "dial", Net: "tcp", Err: os.ErrDeadlineExceeded}
		}
	}
	p.net.mu.Lock()
	target, delay := p.net.ports[to], p.net.line.delay
	p.net.mu.Unlock()
	time.Sleep(2 * delay)
	if target != nil {
		theirs, far := target.open()
		select {
		case target.accepted <- theirs:
			own, near := p.open()
			go p.net.carry(p.addr, to, near, far)
			go p.net.carry(to, p.addr, far, near)
			return own, nil
		case <-target.closed:
		}
	}
	return nil, &net.OpError{Op: "dial", Net: "tcp", Err: os.NewSyscallError("connect", syscall.ECONNREFUSED)}
}

// carry copies one direction of a connection, until either end is closed.
func (n *network) carry(from, to raft.ServerAddress, source, sink net.Conn) {
	type packet struct {
		data []byte
		due  time.Time
	}
	window := make(chan packet, 256)
	go func() {
		defer close(window)
		for buffer := make([]byte, 8<<10); ; {
			size, err := source.Read(buffer)
			if err != nil {
				return
			}
			delay := n.transmit(from, to, size)
			window <- packet{slices.Clone(buffer[:size]), time.Now().Add(delay)}
		}
	}()
	awaitLink := func() {
		for n.isCut(from, to) {
			time.Sleep(resendAfter)
		}
	}
	for p := range window {
		time.Sleep(time.Until(p.due))
		awaitLink()
		_, _ = sink.Write(p.data) // the other direction reports a closed end
	}
	awaitLink()
	sink.Close()
}

// transmit waits until a link has had time for size bytes, and returns the link's delay.
func (n *network) transmit(from, to raft.ServerAddress, size int) time.Duration {
	n.mu.Lock()
	line, link := n.line, [2]raft.ServerAddress{from, to}
	var wait time.Duration
	if line.rate > 0 {
		wait = max(time.Until(n.busyUntil[link]), 0) + time.Duration(size)*time.Second/time.Duration(line.rate)
		n.busyUntil[link] = time.Now().Add(wait)
	}
	n.mu.Unlock()
	time.Sleep(wait)
	return line.delay
}

// shape changes the speed of all links.
func (n *network) shape(l line) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.line = l
}
