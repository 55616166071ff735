// Package pipenet is a network of connections within a process, for tests in virtual time.
package pipenet

import (
	"fmt"
	"net"
	"sync"
	"syscall"
	"time"
)

// Network is an in-memory network. Each dial creates a [net.Pipe] to the listener, without delay. A
// is the type of the addresses. If A is raft.ServerAddress, each [Layer] is a raft.StreamLayer.
type Network[A ~string] struct {
	// Buffered lets writes return before the peer reads them. TLS needs this: closing a TLS
	// connection holds a mutex while it writes, and a goroutine that waits for a mutex stops
	// virtual time.
	Buffered bool

	listeners sync.Map // the listener at each address: a map from A to *Layer[A]
}

// Listen returns a Layer that listens at addr, replacing any earlier one.
func (n *Network[A]) Listen(addr A) *Layer[A] {
	l := &Layer[A]{net: n, addr: addr, dialed: make(chan net.Conn), closed: make(chan struct{})}
	n.listeners.Store(addr, l)
	return l
}

func (n *Network[A]) end(c net.Conn) net.Conn {
	if n.Buffered {
		return buffer(c)
	}
	return c
}

// Layer is a listener and dialer at one address of a [Network].
type Layer[A ~string] struct {
	net    *Network[A]
	addr   A
	dialed chan net.Conn
	closed chan struct{}
}

func (l *Layer[A]) Accept() (net.Conn, error) {
	select {
	case c := <-l.dialed:
		return l.net.end(c), nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// Dial connects to an address. Dialing the special address "hangs" blocks for an hour.
func (l *Layer[A]) Dial(addr A, _ time.Duration) (net.Conn, error) {
	if addr == "hangs" {
		time.Sleep(time.Hour)
	}
	peer, ok := l.net.listeners.Load(addr)
	if !ok {
		return nil, fmt.Errorf("no server listens at %s: %w", addr, syscall.ECONNREFUSED)
	}
	ours, theirs := net.Pipe()
	select {
	case peer.(*Layer[A]).dialed <- theirs:
		return l.net.end(ours), nil
	case <-peer.(*Layer[A]).closed:
		return nil, fmt.Errorf("the listener at %s is closed: %w", addr, syscall.ECONNREFUSED)
	}
}

func (l *Layer[A]) Close() error   { close(l.closed); return nil }
func (l *Layer[A]) Addr() net.Addr { return pipeAddr(l.addr) }

type pipeAddr string

func (pipeAddr) Network() string  { return "pipe" }
func (a pipeAddr) String() string { return string(a) }
