// Package simnet simulates a network between processes, in virtual time. Like TCP, it keeps the
// bytes of a connection in order. Bytes that are sent during a partition are delivered when the
// partition ends. Writes never block.
package simnet

import (
	"fmt"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/raft"
)

// Latency is how long bytes take from one address to another, unless SetLatency changes it.
const Latency = 2 * time.Millisecond

// Network connects the ports of simulated processes. Several faults may be in force at the same
// time.
type Network struct {
	mu    sync.Mutex
	ports map[string]*Port
	paths map[[2]string]*path
	conns map[*conn]struct{}

	latency  time.Duration
	lookup   time.Duration
	onDial   func(from, to string)
	connRate int // bytes a second for each direction of each connection; 0 is unlimited
}

// path is one direction between two addresses.
type path struct {
	cuts   int           // how many calls of Cut currently block this direction
	rate   int           // bytes a second; 0 is unlimited
	detour time.Duration // what bytes take beyond the network's latency
	freeAt time.Time     // the time at which all bytes written so far will have been sent at that rate
}

// New returns a network without faults.
func New() *Network {
	return &Network{ports: map[string]*Port{}, paths: map[[2]string]*path{}, conns: map[*conn]struct{}{}, latency: Latency}
}

func (n *Network) path(from, to string) *path {
	key := [2]string{from, to}
	if n.paths[key] == nil {
		n.paths[key] = new(path)
	}
	return n.paths[key]
}

// Cut holds back all bytes from one address to another, until the returned function is called.
func (n *Network) Cut(from, to string) (mend func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	p := n.path(from, to)
	p.cuts++
	return func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		p.cuts--
		for c := range n.conns {
			if c.in == p {
				c.wake()
			}
		}
	}
}

// Forget loses all open connections and their unread bytes, as a firewall does when it restarts.
// Neither end is told, not even when the other one closes. New connections work.
func (n *Network) Forget() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for c := range n.conns {
		c.isLost = true
		c.incoming = nil
	}
}

// SetRate limits all connections from one address to another to a total of rate bytes per second. A
// rate of 0 removes the limit for later writes.
func (n *Network) SetRate(from, to string, rate int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	p := n.path(from, to)
	p.rate, p.freeAt = rate, time.Time{}
}

// SetLatency sets how long later writes take from any address to another.
func (n *Network) SetLatency(d time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.latency = d
}

// SetDetour makes later writes between two addresses take d longer, in both directions.
func (n *Network) SetDetour(a, b string, d time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.path(a, b).detour, n.path(b, a).detour = d, d
}

// SetLookup makes later dials take d longer, as a slow name server does.
func (n *Network) SetLookup(d time.Duration) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.lookup = d
}

// OnDial sets a function that each later dial calls first, on the dialer's goroutine. f may be nil.
func (n *Network) OnDial(f func(from, to string)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.onDial = f
}

// SetConnRate limits each direction of each connection to rate bytes per second. Unlike with
// SetRate, a busy connection does not delay the others. A rate of 0 removes the limit for later
// writes.
func (n *Network) SetConnRate(rate int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.connRate = rate
}

// Conns returns the number of open connections of the process at an address.
func (n *Network) Conns(addr string) (count int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for c := range n.conns {
		if string(c.port.address) == addr {
			count++
		}
	}
	return count
}

// Unread returns the bytes that were written to open connections, and not read yet. A real network
// would keep them outside the processes' heaps.
func (n *Network) Unread() (bytes int64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for c := range n.conns {
		for _, p := range c.incoming {
			bytes += int64(len(p.data))
		}
	}
	return bytes
}

// Port is the raft.StreamLayer of one process.
type Port struct {
	network  *Network
	address  address
	dialed   chan net.Conn
	closed   chan struct{}
	isClosed bool
}

// backlog is the number of connections that may wait for Accept.
const backlog = 128

// Listen opens a port at an address, and replaces any earlier port at that address.
func (n *Network) Listen(addr string) *Port {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.ports[addr] = &Port{network: n, address: address(addr), dialed: make(chan net.Conn, backlog), closed: make(chan struct{})}
	return n.ports[addr]
}

// Addr returns the port's address.
func (p *Port) Addr() net.Addr { return p.address }

// Accept waits for the next connection.
func (p *Port) Accept() (net.Conn, error) {
	select {
	case c := <-p.dialed:
		return c, nil
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

// Dial connects to an address, which takes the lookup and one round trip. While either direction is
// cut, Dial retries every second.
func (p *Port) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	deadline := time.Now().Add(timeout)
	p.network.mu.Lock()
	takes, onDial := p.network.lookup+2*p.network.latency, p.network.onDial
	p.network.mu.Unlock()
	if onDial != nil {
		onDial(string(p.address), string(to))
	}
	if timeout > 0 && takes > timeout {
		time.Sleep(timeout)
		return nil, os.ErrDeadlineExceeded
	}
	for wait := takes; wait > 0; wait = min(time.Second, time.Until(deadline)) {
		select {
		case <-time.After(wait):
		case <-p.closed:
		}
		if c, err := p.connect(string(to)); err != os.ErrDeadlineExceeded {
			return c, err
		}
	}
	return nil, os.ErrDeadlineExceeded
}

func (p *Port) connect(to string) (net.Conn, error) {
	n := p.network
	n.mu.Lock()
	defer n.mu.Unlock()
	peer, out, in := n.ports[to], n.path(string(p.address), to), n.path(to, string(p.address))
	switch {
	case p.isClosed:
		return nil, net.ErrClosed
	case out.cuts+in.cuts > 0 || peer != nil && !peer.isClosed && len(peer.dialed) == backlog:
		return nil, os.ErrDeadlineExceeded
	case peer == nil || peer.isClosed:
		return nil, fmt.Errorf("dial %s: %w", to, syscall.ECONNREFUSED)
	}
	ours, theirs := n.newConn(p, in), n.newConn(peer, out)
	ours.peer, theirs.peer = theirs, ours
	peer.dialed <- theirs
	return ours, nil
}

// Disconnect closes the port's connections.
func (p *Port) Disconnect() {
	p.network.mu.Lock()
	defer p.network.mu.Unlock()
	for c := range p.network.conns {
		if c.port == p {
			c.close()
		}
	}
}

// Close closes the port and its connections, as the end of a process does.
func (p *Port) Close() error {
	p.network.mu.Lock()
	if !p.isClosed {
		p.isClosed = true
		close(p.closed)
	}
	p.network.mu.Unlock()
	p.Disconnect()
	return nil
}

type address string

func (address) Network() string  { return "simnet" }
func (a address) String() string { return string(a) }
