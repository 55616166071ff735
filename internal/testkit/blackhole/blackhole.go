// Package blackhole lets a test cut a server off from its network, without an error on either side.
package blackhole

import (
	"net"
	"os"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// Stream is a raft.StreamLayer on which a test can simulate a network outage. During the outage,
// dials time out. A connection that is used during the outage dies silently and permanently: it
// drops all data, and the other end does not see it close.
type Stream struct {
	raft.StreamLayer
	isCut atomic.Bool
}

// Wrap wraps a stream layer so that a test can simulate a network outage. The network works at
// first.
func Wrap(s raft.StreamLayer) *Stream { return &Stream{StreamLayer: s} }

// SetCut starts or ends a simulated network outage, in which all traffic is silently dropped.
func (s *Stream) SetCut(isCut bool) { s.isCut.Store(isCut) }

// Accept waits for the next incoming connection, and wraps it so that a simulated outage affects
// it.
func (s *Stream) Accept() (net.Conn, error) { return s.wrap(s.StreamLayer.Accept()) }

// Dial connects to an address. During a simulated outage it waits for the whole timeout and then
// fails.
func (s *Stream) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	if s.isCut.Load() {
		time.Sleep(timeout)
		return nil, os.ErrDeadlineExceeded
	}
	return s.wrap(s.StreamLayer.Dial(to, timeout))
}

func (s *Stream) wrap(c net.Conn, err error) (net.Conn, error) {
	if err != nil {
		return nil, err
	}
	return &conn{Conn: c, stream: s}, nil
}

type conn struct {
	net.Conn
	stream *Stream
	died   atomic.Bool
}

func (c *conn) isDead() bool {
	if c.stream.isCut.Load() {
		c.died.Store(true)
	}
	return c.died.Load()
}

func (c *conn) Read(p []byte) (int, error) {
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

func (c *conn) Write(p []byte) (int, error) {
	if c.isDead() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

// keepAlive simulates TCP keep-alive. When one end closes a dead connection, the other end notices
// only after this delay.
const keepAlive = time.Minute

func (c *conn) Close() error {
	if !c.isDead() {
		return c.Conn.Close()
	}
	time.AfterFunc(keepAlive, func() { c.Conn.Close() })
	return c.SetReadDeadline(time.Unix(1, 0))
}
