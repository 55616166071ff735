package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft/internal/testkit/child"
)

// stranger is a simulated attacker that can reach the nodes' ports. It knows only what a node
// reveals to anyone who sends a request: server names, addresses and the term. It connects only to
// nodes that this process has started on this host.
type stranger struct {
	c   *cluster
	rng *rand.Rand
	did *deeds
}

// deeds counts the attackers' connections, the bytes that they sent, and the answers that they got.
type deeds struct {
	connections atomic.Int64
	sent        atomic.Int64 // bytes
	answers     atomic.Int64
	obeyed      atomic.Int64 // successful answers to requests that TLS should have blocked
}

// answerTimeout is how long the attacker waits for a node to read a request or to answer it.
const answerTimeout = time.Second

// connect opens a connection to the port at which n listens for other nodes. The connection is
// closed when ctx ends.
func (s *stranger) connect(ctx context.Context, n *node, d disguise) (*line, error) {
	conn, err := s.dial(ctx, n, n.raft)
	if err != nil {
		return nil, err
	}
	l := &line{Conn: conn, did: s.did, disguise: d, secured: s.c.authority != nil}
	if d.tls != nil {
		ctx, cancel := context.WithTimeout(ctx, answerTimeout)
		defer cancel()
		secret := tls.Client(conn, d.tls)
		if err := secret.HandshakeContext(ctx); err != nil {
			conn.Close()
			return nil, err
		}
		l.Conn = secret
	}
	return l, nil
}

// dial connects to an address of n, but only while n runs, because another program may have
// taken the port of a stopped node.
func (s *stranger) dial(ctx context.Context, n *node, addr string) (net.Conn, error) {
	if err := s.c.checkTarget(n, addr); err != nil {
		return nil, err
	}
	dialer := net.Dialer{Timeout: dialTimeout}
	conn, err := dialer.DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	if err := s.c.checkTarget(n, addr); err != nil {
		conn.Close()
		return nil, err
	}
	s.did.connections.Add(1)
	context.AfterFunc(ctx, func() { conn.Close() })
	return conn, nil
}

// checkTarget returns an error unless n currently listens on addr, on this host's loopback
// interface. A node is known to be listening once it has reported a status, and until it exits.
func (c *cluster) checkTarget(n *node, addr string) error {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return err
	}
	_, up := c.Last(n)
	if host != "127.0.0.1" || addr != n.raft && addr != n.http || !slices.Contains(c.nodes, n) || !up || n.CheckAlive() != nil {
		return fmt.Errorf("refusing to connect to %s: no node of this cluster listens there now", addr)
	}
	return nil
}

// line is an attacker's connection to a node. It counts the bytes sent and the answers received.
type line struct {
	net.Conn
	did      *deeds
	disguise disguise
	secured  bool // the node requires TLS
}

func (l *line) Write(b []byte) (int, error) {
	if err := l.SetWriteDeadline(time.Now().Add(answerTimeout)); err != nil {
		return 0, err
	}
	n, err := l.Conn.Write(b)
	l.did.sent.Add(int64(n))
	return n, err
}

// ask sends a request and waits for the beginning of an answer. It is not a test failure if the
// node does not answer.
func (l *line) ask(request []byte) error {
	if _, err := l.Write(request); err != nil {
		return err
	}
	if err := l.SetReadDeadline(time.Now().Add(answerTimeout)); err != nil {
		return err
	}
	answer := make([]byte, 4<<10)
	if _, err := l.Read(answer); err != nil {
		return err
	}
	l.did.answers.Add(1)
	if l.secured && answer[0] == noError && !l.disguise.mayAsk(request) {
		l.did.obeyed.Add(1)
	}
	if l.secured && l.disguise.tls == nil {
		return errTLSOnly
	}
	return nil
}

// errTLSOnly means that a node that requires TLS has refused a plain connection. The node answers
// no further requests on that connection.
var errTLSOnly = errors.New("the node wants TLS")

// tell opens one connection to n with each of the attacker's TLS settings. On each connection it
// sends the requests one after the other, until n closes the connection.
func (s *stranger) tell(ctx context.Context, n *node, requests ...[]byte) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for _, d := range s.c.disguises {
		l, err := s.connect(ctx, n, d)
		for i := 0; err == nil && i < len(requests); i++ {
			err = l.ask(requests[i])
		}
	}
}

const (
	// holdTime is how long the attacker keeps its connections open after sending everything.
	holdTime = 500 * time.Millisecond
	// crowdTimeout limits how long the concurrent connections of one attack may take to send their
	// data.
	crowdTimeout = 10 * time.Second
)

// crowd opens size connections, spread over all nodes and all of the attacker's TLS settings, and
// runs talk on all of them at once. It closes the connections holdTime after the last call of talk
// has returned.
func (s *stranger) crowd(ctx context.Context, size int, talk func(*line, *rand.Rand)) {
	ctx, cancel := context.WithTimeout(ctx, crowdTimeout)
	defer cancel()
	var group sync.WaitGroup
	for i := range size {
		rng := rand.New(rand.NewPCG(s.rng.Uint64(), 0))
		group.Go(func() {
			n, d := s.c.nodes[i%len(s.c.nodes)], s.c.disguises[i/len(s.c.nodes)%len(s.c.disguises)]
			if l, err := s.connect(ctx, n, d); err == nil {
				talk(l, rng)
			}
		})
	}
	group.Wait()
	child.Sleep(ctx, holdTime)
}

// repeat writes b the given number of times, with a pause after each, and stops early if the
// connection ends.
func (l *line) repeat(b []byte, times int, pause time.Duration) {
	for range times {
		if _, err := l.Write(b); err != nil {
			return
		}
		time.Sleep(pause)
	}
}

// scene is the attacker's knowledge of a cluster that has a leader.
type scene struct {
	lead      *node
	followers []*node
	status           // the leader's status
	settled   uint64 // all nodes know that the log is committed up to here
}

func (s *stranger) scene(ctx context.Context) (scene, error) {
	lead, err := s.c.AwaitLeader(ctx)
	if err != nil {
		return scene{}, err
	}
	seen, _ := s.c.Last(lead)
	now := scene{lead, s.c.others(lead), seen.status, seen.Commit}
	for _, n := range now.followers {
		seen, _ := s.c.Last(n)
		now.settled = min(now.settled, seen.Commit)
	}
	now.settled = max(now.settled, 1) // the initial configuration is always committed
	return now, nil
}

// identity returns the ID and address that n uses in its messages.
func (n *node) identity() identity { return identity{n.id, n.peer} }
