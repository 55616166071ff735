package simnet

import (
	"bytes"
	"io"
	"net"
	"os"
	"time"
)

// conn is one end of a connection. The network's lock guards it. One goroutine at a time may read.
type conn struct {
	port     *Port
	peer     *conn
	in       *path // the path on which the connection receives bytes
	incoming []packet

	// freeAt is the time at which the incoming bytes will have been sent at the connection's own
	// rate.
	freeAt time.Time

	deadline time.Time // the deadline of reads
	isClosed bool
	isLost   bool          // nothing arrives any more; see Network.Forget
	alarm    *time.Timer   // wakes the reader
	woken    chan struct{} // signals the reader; its capacity is 1
}

// packet is data in transit. A packet without data signals that the sender has closed the
// connection.
type packet struct {
	data []byte
	due  time.Time
}

// packetBytes is the maximum size of a packet. Long writes are split, so that they arrive gradually
// over a slow link.
const packetBytes = 16 << 10

func (n *Network) newConn(port *Port, in *path) *conn {
	c := &conn{port: port, in: in, woken: make(chan struct{}, 1)}
	c.alarm = time.AfterFunc(0, c.wake)
	n.conns[c] = struct{}{}
	return c
}

func (c *conn) wake() {
	select {
	case c.woken <- struct{}{}:
	default:
	}
}

func (c *conn) Read(b []byte) (int, error) {
	for {
		if n, err := c.take(b); n > 0 || err != nil || len(b) == 0 {
			return n, err
		}
		<-c.woken
	}
}

// take copies the bytes that have arrived into b. If none have arrived, take sets the timer that
// wakes the reader.
func (c *conn) take(b []byte) (int, error) {
	c.port.network.mu.Lock()
	defer c.port.network.mu.Unlock()
	switch now := time.Now(); {
	case c.isClosed:
		return 0, net.ErrClosed
	case !c.deadline.IsZero() && !now.Before(c.deadline):
		return 0, os.ErrDeadlineExceeded
	case len(c.incoming) == 0 || c.in.cuts > 0 || now.Before(c.incoming[0].due):
		c.setAlarm()
		return 0, nil
	case c.incoming[0].data == nil:
		return 0, io.EOF
	}
	p := &c.incoming[0]
	n := copy(b, p.data)
	if p.data = p.data[n:]; len(p.data) == 0 {
		p.data = nil // or the array of packets would keep the bytes on the heap
		c.incoming = c.incoming[1:]
	}
	return n, nil
}

// setAlarm sets the timer that wakes the reader. The timer fires at the read deadline or when the
// next packet arrives, whichever is earlier.
func (c *conn) setAlarm() {
	at := c.deadline
	if len(c.incoming) > 0 && c.in.cuts == 0 && (at.IsZero() || c.incoming[0].due.Before(at)) {
		at = c.incoming[0].due
	}
	if !at.IsZero() {
		c.alarm.Reset(time.Until(at))
	}
}

func (c *conn) Write(b []byte) (int, error) {
	c.port.network.mu.Lock()
	defer c.port.network.mu.Unlock()
	if c.isClosed {
		return 0, net.ErrClosed
	}
	for rest := bytes.Clone(b); len(rest) > 0; {
		n := min(len(rest), packetBytes)
		c.peer.expect(rest[:n])
		rest = rest[n:]
	}
	return len(b), nil
}

// expect queues a packet for c, with the time at which the packet will arrive.
func (c *conn) expect(data []byte) {
	if c.isClosed || c.isLost {
		return
	}
	leaves := time.Now()
	if p := c.in; p.rate > 0 {
		leaves = leaves.Add(max(time.Until(p.freeAt), 0) + time.Duration(len(data))*time.Second/time.Duration(p.rate))
		p.freeAt = leaves
	}
	n := c.port.network
	if n.connRate > 0 {
		leaves = leaves.Add(max(c.freeAt.Sub(leaves), 0) + time.Duration(len(data))*time.Second/time.Duration(n.connRate))
		c.freeAt = leaves
	}
	if c.incoming = append(c.incoming, packet{data, leaves.Add(n.latency + c.in.detour)}); len(c.incoming) == 1 {
		c.setAlarm()
	}
}

func (c *conn) Close() error {
	c.port.network.mu.Lock()
	defer c.port.network.mu.Unlock()
	c.close()
	return nil
}

func (c *conn) close() {
	if !c.isClosed {
		c.isClosed, c.incoming = true, nil
		delete(c.port.network.conns, c)
		c.alarm.Stop()
		c.wake()
		c.peer.expect(nil)
	}
}

func (c *conn) SetReadDeadline(t time.Time) error {
	c.port.network.mu.Lock()
	defer c.port.network.mu.Unlock()
	c.deadline = t
	c.setAlarm()
	return nil
}

func (c *conn) SetDeadline(t time.Time) error    { return c.SetReadDeadline(t) }
func (c *conn) SetWriteDeadline(time.Time) error { return nil }
func (c *conn) LocalAddr() net.Addr              { return c.port.address }
func (c *conn) RemoteAddr() net.Addr             { return c.peer.port.address }
