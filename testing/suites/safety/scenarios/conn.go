package main

import (
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// conn is one end of a connection. A dropped packet holds up all that follow it.
type conn struct {
	net            *network
	dialer, target raft.ServerAddress
	own            raft.ServerAddress
	peer           *conn

	mu                 sync.Mutex
	inbox              []packet
	readBy, writeBy    time.Time
	isClosed, isHungUp bool
	isReading          bool
	alarm              *time.Timer // wakes the reader
}

// packet is a part of the stream, or its end if data is nil.
type packet struct {
	data []byte
	due  time.Time
}

const maxPacket = 8 << 10

func (n *network) connect(dialer, target raft.ServerAddress) (near, far *conn) {
	end := func(own raft.ServerAddress) *conn {
		return &conn{net: n, dialer: dialer, target: target, own: own, alarm: time.NewTimer(time.Hour)}
	}
	near, far = end(dialer), end(target)
	near.peer, far.peer = far, near
	return near, far
}

func hasPassed(deadline time.Time) bool { return !deadline.IsZero() && !time.Now().Before(deadline) }

func (c *conn) Read(b []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for {
		switch {
		case c.isClosed:
			return 0, net.ErrClosed
		case hasPassed(c.readBy):
			return 0, os.ErrDeadlineExceeded
		case c.isHungUp:
			return 0, io.EOF
		case len(c.inbox) == 0 || !hasPassed(c.inbox[0].due):
			c.awaitAlarm()
			continue
		}
		next := &c.inbox[0]
		switch fate := c.net.fateOf(c.dialer, c.target, len(next.data)); {
		case fate == dropped:
			next.due = time.Now().Add(resendAfter)
		case fate == hungUp || next.data == nil:
			c.isHungUp = true
		default:
			n := copy(b, next.data)
			if next.data = next.data[n:]; len(next.data) == 0 {
				c.inbox = slices.Delete(c.inbox, 0, 1)
			}
			return n, nil
		}
	}
}

// awaitAlarm releases c.mu while it waits.
func (c *conn) awaitAlarm() {
	c.isReading = true
	c.setAlarm()
	c.mu.Unlock()
	<-c.alarm.C
	c.mu.Lock()
	c.isReading = false
}

func (c *conn) setAlarm() {
	wait := time.Hour
	if !c.readBy.IsZero() {
		wait = time.Until(c.readBy)
	}
	if len(c.inbox) > 0 {
		wait = min(wait, time.Until(c.inbox[0].due))
	}
	if c.isClosed {
		wait = 0
	}
	c.alarm.Reset(wait)
}

// update changes the connection in a way that may concern its reader.
func (c *conn) update(change func()) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if change(); c.isReading {
		c.setAlarm()
	}
	return nil
}

func (c *conn) Write(b []byte) (n int, err error) {
	for data := range slices.Chunk(b, maxPacket) {
		c.mu.Lock()
		isClosed, isLate := c.isClosed, hasPassed(c.writeBy)
		c.mu.Unlock()
		if isClosed {
			return n, net.ErrClosed
		} else if isLate {
			return n, os.ErrDeadlineExceeded
		}
		c.send(slices.Clone(data))
		n += len(data)
	}
	return n, nil
}

func (c *conn) send(data []byte) {
	delay := c.net.transmit(c.own, c.peer.own, len(data))
	_ = c.peer.update(func() { c.peer.inbox = append(c.peer.inbox, packet{data, time.Now().Add(delay)}) })
}

func (c *conn) Close() error {
	c.send(nil)
	return c.update(func() { c.isClosed = true })
}

func (c *conn) LocalAddr() net.Addr  { return name(c.own) }
func (c *conn) RemoteAddr() net.Addr { return name(c.peer.own) }

func (c *conn) SetDeadline(t time.Time) error      { return c.update(func() { c.readBy, c.writeBy = t, t }) }
func (c *conn) SetReadDeadline(t time.Time) error  { return c.update(func() { c.readBy = t }) }
func (c *conn) SetWriteDeadline(t time.Time) error { return c.update(func() { c.writeBy = t }) }
