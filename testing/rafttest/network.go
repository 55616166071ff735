package rafttest

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

const (
	// requestTimeout is how long a call on the simulated network waits for its response.
	requestTimeout = 500 * time.Millisecond

	// snapshotTimeout is how long a caller of InstallSnapshot waits for an answer.
	snapshotTimeout = 10 * requestTimeout

	// maxLateness is the longest delay of a duplicated request.
	maxLateness = time.Second
)

// Network connects servers within one process, and can drop, delay, duplicate and stall their
// messages. A new Network has no faults: every message arrives at once. All methods may be called
// from any goroutine.
//
// A call times out after half a second, InstallSnapshot after five seconds. If a request or its
// response is lost, the caller waits for the timeout, as in a real partition. A server that is down
// refuses requests at once.
//
// A pipeline behaves like a TCP connection: its messages stay in order, and none arrives after a
// lost one. All other messages may be reordered. Requests are copied, but their entries are shared
// and must not be modified.
type Network struct {
	fabric atomic.Pointer[fabric]
}

// fabric holds the servers, faults and counters of a Network. Merged Networks share one.
type fabric struct {
	// mu guards all fields of fabric, and the fields of endpoint that are marked as guarded by the
	// network's lock.
	mu sync.Mutex

	rng         *rand.Rand
	latency     span
	loss        float64
	duplication float64

	// endpoints is the transport at each address, including closed ones.
	endpoints map[raft.ServerAddress]*endpoint

	cuts      map[link]bool
	stalls    map[raft.ServerAddress]*stall
	intercept func(Message) error
	counts    NetworkCounts
}

// link identifies a one-way network path from one server to another.
type link struct{ from, to raft.ServerAddress }

// stall holds the messages from and to a stalled server.
type stall struct {
	held    []*packet // the delayed messages, in the order of arrival
	resumed chan struct{}
}

// Message is a request that a server sends, as [Network.Intercept] sees it.
type Message struct {
	From, To raft.ServerAddress

	// Request points to one of the request types of package raft. It must not be
	// changed.
	Request any
}

// NetworkCounts counts the messages and faults of a [Network]. A message is a request or a
// response.
type NetworkCounts struct {
	Sent       int // messages sent, not counting duplicates
	Lost       int // messages lost at random, on a cut link, or after a loss in the same pipeline
	Duplicated int // requests sent a second time
	Refused    int // requests to a server that was down
	Stalled    int // messages that were held up at least once
}

// NewNetwork returns a network without servers. seed seeds its random choices. Runs with the same
// seed are similar but not identical, because goroutines take random numbers in the order in which
// they are scheduled.
func NewNetwork(seed uint64) *Network {
	n := new(Network)
	n.fabric.Store(&fabric{
		rng:       rand.New(rand.NewPCG(seed, 0)),
		endpoints: map[raft.ServerAddress]*endpoint{},
		cuts:      map[link]bool{},
		stalls:    map[raft.ServerAddress]*stall{},
	})
	return n
}

// lock acquires the network's mutex and returns the fabric that the mutex guards. The caller must
// unlock the fabric's mu.
func (n *Network) lock() *fabric {
	for {
		f := n.fabric.Load()
		f.mu.Lock()
		if n.fabric.Load() == f {
			return f
		}
		f.mu.Unlock() // the network was merged into another while this call waited for the lock
	}
}

// Join connects a server and returns its transport, which implements [raft.WithPreVote] and
// [raft.WithClose]. It closes any earlier transport with the same address. Cuts and stalls of the
// address remain in force.
func (n *Network) Join(addr raft.ServerAddress) raft.Transport { return n.join(addr) }

func (n *Network) join(addr raft.ServerAddress) *endpoint {
	e := newEndpoint(n, addr)
	f := n.lock()
	defer f.mu.Unlock()
	if old := f.endpoints[addr]; old != nil {
		old.leave(f)
	}
	f.endpoints[addr] = e
	return e
}

// SetLatency makes each message sent from now on take a time between min and max,
// one way.
func (n *Network) SetLatency(min, max time.Duration) {
	f := n.lock()
	defer f.mu.Unlock()
	f.latency = newSpan(min, max)
}

// SetLoss drops each future message with probability p. The data stream of a snapshot is exempt.
func (n *Network) SetLoss(p float64) {
	f := n.lock()
	defer f.mu.Unlock()
	f.loss = p
}

// SetDuplication duplicates each future request, except InstallSnapshot and Forward, with
// probability p. The duplicate arrives up to a second later, out of order, and its response is
// discarded.
func (n *Network) SetDuplication(p float64) {
	f := n.lock()
	defer f.mu.Unlock()
	f.duplication = p
}

// Cut drops all messages from one server to another, including those in flight. The opposite
// direction is not affected.
func (n *Network) Cut(from, to raft.ServerAddress) {
	f := n.lock()
	defer f.mu.Unlock()
	f.cuts[link{from, to}] = true
}

// EndConnections closes the connections from a server to all others, as the exit of its process
// would; see [raft.WithConnectionLoss]. The server's later messages are delivered normally.
func (n *Network) EndConnections(from raft.ServerAddress) {
	f := n.lock()
	defer f.mu.Unlock()
	f.endConnections(from)
}

// Isolate cuts a server off from all others that have joined, in both directions.
func (n *Network) Isolate(addr raft.ServerAddress) {
	n.Partition([]raft.ServerAddress{addr})
}

// Partition cuts all links between different sides, in both directions. Servers that have joined
// but are not listed form one more side. Links within a side do not change.
func (n *Network) Partition(sides ...[]raft.ServerAddress) {
	f := n.lock()
	defer f.mu.Unlock()
	side := map[raft.ServerAddress]int{}
	for addr := range f.endpoints {
		side[addr] = len(sides)
	}
	for i, addrs := range sides {
		for _, addr := range addrs {
			side[addr] = i
		}
	}
	for a := range side {
		for b := range side {
			if side[a] != side[b] {
				f.cuts[link{a, b}] = true
			}
		}
	}
}

// Heal restores all cut links. Other faults remain in force.
func (n *Network) Heal() {
	f := n.lock()
	defer f.mu.Unlock()
	clear(f.cuts)
}

// Stall holds back all messages from and to a server, as if its process were stopped. Calls time
// out, but no message is lost.
func (n *Network) Stall(addr raft.ServerAddress) {
	f := n.lock()
	defer f.mu.Unlock()
	if f.stalls[addr] == nil {
		f.stalls[addr] = &stall{resumed: make(chan struct{})}
	}
}

// Resume ends a Stall and delivers the held messages in their original order, even those whose call
// has timed out.
func (n *Network) Resume(addr raft.ServerAddress) {
	f := n.lock()
	defer f.mu.Unlock()
	s := f.stalls[addr]
	if s == nil {
		return
	}
	delete(f.stalls, addr)
	close(s.resumed)
	for _, p := range s.held {
		f.arrive(p)
	}
}

// Intercept installs a hook that is called once for each request before it is sent. The hook runs
// on the sender's goroutine and may block. An error from the hook fails the request and its
// pipeline, if any. Intercept(nil) removes the hook.
func (n *Network) Intercept(hook func(Message) error) {
	f := n.lock()
	defer f.mu.Unlock()
	f.intercept = hook
}

// intercepted passes a request to the hook of Intercept, if there is one, and returns the hook's
// error.
func (n *Network) intercepted(l link, request any) error {
	f := n.lock()
	hook := f.intercept
	f.mu.Unlock()
	if hook == nil {
		return nil
	}
	return hook(Message{l.from, l.to, request})
}

// Counts returns how many messages the network has carried, lost, duplicated, refused and stalled
// so far.
func (n *Network) Counts() NetworkCounts {
	f := n.lock()
	defer f.mu.Unlock()
	return f.counts
}

// merge moves all servers from other into n. The moved servers stay partitioned from n's own
// servers until Heal. The cuts and stalls that were set on other remain in force. Its latency, loss
// and duplication settings and its Intercept hook are dropped.
func (n *Network) merge(other *Network) error {
	if n.fabric.Load() == other.fabric.Load() {
		return nil
	}
	f, g := n.lock(), other.lock()
	defer f.mu.Unlock()
	defer g.mu.Unlock()
	for a := range g.endpoints {
		if f.endpoints[a] != nil {
			return fmt.Errorf("both networks have a server with the address %s", a)
		}
	}
	for a := range g.endpoints {
		for b := range f.endpoints {
			f.cuts[link{a, b}], f.cuts[link{b, a}] = true, true
		}
	}
	maps.Copy(f.endpoints, g.endpoints)
	maps.Copy(f.cuts, g.cuts)
	maps.Copy(f.stalls, g.stalls)
	f.counts.add(g.counts)
	other.fabric.Store(f)
	return nil
}

func (c *NetworkCounts) add(d NetworkCounts) {
	c.Sent += d.Sent
	c.Lost += d.Lost
	c.Duplicated += d.Duplicated
	c.Refused += d.Refused
	c.Stalled += d.Stalled
}

// The methods of fabric below require the caller to hold its lock.

// stream is one direction of a simulated connection. It delivers packets in order.
type stream struct {
	net    *Network
	under  []*packet // the packets in flight, oldest first
	broken bool      // a packet was lost, so all later ones are dropped
}

// packet is a message in flight on the simulated network. arrive delivers it, and is called with
// the network's lock held.
type packet struct {
	link
	stream  *stream
	arrive  func(*fabric)
	stalled bool
}

// send drops a packet, or schedules its arrival after a random latency.
func (f *fabric) send(p *packet) {
	f.counts.Sent++
	if f.cuts[p.link] || f.happens(f.loss) {
		f.lose(p)
		return
	}
	s, latency := p.stream, f.latency.draw(f.rng)
	if latency == 0 && len(s.under) == 0 {
		f.arrive(p)
		return
	}
	s.under = append(s.under, p)
	time.AfterFunc(latency, s.next)
}

// next is called when the latency timer of any packet of the stream fires. To keep the packets in
// order, next always delivers the oldest packet, even if the timer belongs to another packet. Every
// packet still takes at least the minimum latency to arrive.
func (s *stream) next() {
	f := s.net.lock()
	defer f.mu.Unlock()
	p := s.under[0]
	s.under = slices.Delete(s.under, 0, 1)
	f.arrive(p)
}

// arrive handles a packet whose latency has passed: it drops, stalls or delivers the packet.
func (f *fabric) arrive(p *packet) {
	if p.stream.broken || f.cuts[p.link] {
		f.lose(p)
		return
	}
	if s := f.stalled(p.link); s != nil {
		f.hold(s, p)
		return
	}
	p.arrive(f)
}

func (f *fabric) lose(p *packet) {
	f.counts.Lost++
	p.stream.broken = true
}

func (f *fabric) hold(s *stall, p *packet) {
	if !p.stalled {
		p.stalled = true
		f.counts.Stalled++
	}
	s.held = append(s.held, p)
}

// stalled returns the queue that holds back a link's messages if Stall is in force at either end,
// and otherwise nil.
func (f *fabric) stalled(l link) *stall {
	if s := f.stalls[l.from]; s != nil {
		return s
	}
	return f.stalls[l.to]
}

// happens returns true with probability p.
func (f *fabric) happens(p float64) bool { return p > 0 && f.rng.Float64() < p }
