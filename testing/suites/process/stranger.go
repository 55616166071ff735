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

// stranger is somebody who reaches the ports at which nodes listen. What it knows of the
// cluster any answer tells: names, addresses, the term. It connects to nodes that this
// process has started on this host, and to nobody else.
type stranger struct {
	c   *cluster
	rng *rand.Rand
	did *deeds
}

// deeds counts what strangers did.
type deeds struct {
	connections atomic.Int64
	sent        atomic.Int64 // bytes
	answers     atomic.Int64
	obeyed      atomic.Int64 // answers without an error that TLS should have prevented
}

// answerTimeout is how long a stranger waits until a node reads, or answers.
const answerTimeout = time.Second

// connect opens a connection to the port at which n listens for other nodes. It is closed when
// ctx ends.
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

// dial connects to an address of n, if n has it: the port of a node that is gone may be
// somebody else's by now.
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

// checkTarget returns an error unless addr is one at which n listens now, on the loopback
// interface of this host. A node listens on its ports from before its first status to its end.
func (c *cluster) checkTarget(n *node, addr string) error {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return err
	}
	_, up := c.last(n)
	if host != "127.0.0.1" || addr != n.raft && addr != n.http || !slices.Contains(c.nodes, n) || !up || n.CheckAlive() != nil {
		return fmt.Errorf("%s is no target: no node of this cluster listens there now", addr)
	}
	return nil
}

// line is a connection of a stranger. It counts.
type line struct {
	net.Conn
	did      *deeds
	disguise disguise
	secured  bool // the other end wants TLS
}

func (l *line) Write(b []byte) (int, error) {
	if err := l.SetWriteDeadline(time.Now().Add(answerTimeout)); err != nil {
		return 0, err
	}
	n, err := l.Conn.Write(b)
	l.did.sent.Add(int64(n))
	return n, err
}

// ask sends a request and waits for the beginning of an answer. Whether there is one is
// the node's affair.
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

// errTLSOnly is what the only answer says that a node with TLS gives without it.
var errTLSOnly = errors.New("the node wants TLS")

// tell sends requests to n, one after the other over one connection until n closes it, in
// every disguise.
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
	// holdTime is how long connections stay open on which everything was said.
	holdTime = 500 * time.Millisecond
	// crowdTimeout is how long saying it may take.
	crowdTimeout = 10 * time.Second
)

// crowd opens connections to all nodes in turn, in all disguises, talks on all at once, and
// closes them a while after all was said.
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

// repeat writes the same so many times, with pauses, unless the connection ends before.
func (l *line) repeat(b []byte, times int, pause time.Duration) {
	for range times {
		if _, err := l.Write(b); err != nil {
			return
		}
		time.Sleep(pause)
	}
}

// scene is what a stranger knows of a cluster that has a leader.
type scene struct {
	lead      *node
	followers []*node
	status           // the leader's
	settled   uint64 // all nodes know that the log is committed up to here
}

func (s *stranger) scene(ctx context.Context) (scene, error) {
	lead, err := s.c.awaitLeader(ctx)
	if err != nil {
		return scene{}, err
	}
	seen, _ := s.c.last(lead)
	now := scene{lead, s.c.others(lead), seen.status, seen.Commit}
	for _, n := range now.followers {
		seen, _ := s.c.last(n)
		now.settled = min(now.settled, seen.Commit)
	}
	now.settled = max(now.settled, 1) // the entry with which the cluster began
	return now, nil
}

// identity is what n calls itself in its messages.
func (n *node) identity() identity { return identity{n.id, n.peer} }
