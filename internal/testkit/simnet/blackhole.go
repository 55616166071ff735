package simnet

import (
	"net"
	"os"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// Blackhole adds outages to any raft.StreamLayer, also to a real one. During an outage, dials time
// out. Unlike with [Network.Cut], a connection that is used during the outage dies silently and
// permanently: it drops all data, and the other end does not see it close.
type Blackhole struct {
	raft.StreamLayer
	isCut atomic.Bool
}

// NewBlackhole wraps a stream layer, which works until SetCut is called.
func NewBlackhole(s raft.StreamLayer) *Blackhole { return &Blackhole{StreamLayer: s} }

// SetCut starts or ends a simulated network outage, in which all traffic is silently dropped.
func (s *Blackhole) SetCut(isCut bool) { s.isCut.Store(isCut) }

// Accept waits for the next incoming connection, and wraps it so that a simulated outage affects
// it.
func (s *Blackhole) Accept() (net.Conn, error) { return s.wrap(s.StreamLayer.Accept()) }

// Dial connects to an address. During a simulated outage it waits for the whole timeout and then
// fails.
func (s *Blackhole) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	if s.isCut.Load() {
		time.Sleep(timeout)
		return nil, os.ErrDeadlineExceeded
	}
	return s.wrap(s.StreamLayer.Dial(to, timeout))
}

func (s *Blackhole) wrap(c net.Conn, err error) (net.Conn, error) {
	if err != nil {
		return nil, err
	}
	return &blackholeConn{Conn: c, stream: s}, nil
}

type blackholeConn struct {
	net.Conn
	stream *Blackhole
	died   atomic.Bool
}

func (c *blackholeConn) isDead() bool {
	if c.stream.isCut.Load() {
		c.died.Store(true)
	}
	return c.died.Load()
}

func (c *blackholeConn) Read(p []byte) (int, error) {
	for {
		n, err := c.Conn.Read(p)
		if !c.isDead() {
			return n, err
		}
		if err != nil {
			return 0, err
		}
	}
}

func (c *blackholeConn) Write(p []byte) (int, error) {
	if c.isDead() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

// keepAlive simulates TCP keep-alive. When one end closes a dead connection, the other end notices
// only after this delay.
const keepAlive = time.Minute

func (c *blackholeConn) Close() error {
	if !c.isDead() {
		return c.Conn.Close()
	}
	time.AfterFunc(keepAlive, func() { c.Conn.Close() })
	return c.SetReadDeadline(time.Unix(1, 0))
}
