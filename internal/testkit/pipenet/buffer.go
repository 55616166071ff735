package pipenet

import (
	"net"
	"sync"
	"time"
)

// bufferedConn queues writes and sends them from a background goroutine.
type bufferedConn struct {
	net.Conn
	written chan []byte
	closed  chan struct{}
	closing sync.Once
}

func buffer(conn net.Conn) net.Conn {
	c := &bufferedConn{Conn: conn, written: make(chan []byte, 1<<10), closed: make(chan struct{})}
	go c.send()
	return c
}

// send writes the queued data. After Close it drains the queue and closes the underlying
// connection.
func (c *bufferedConn) send() {
	defer c.Conn.Close()
	for {
		select {
		case b := <-c.written:
			if _, err := c.Conn.Write(b); err != nil {
				return
			}
		case <-c.closed:
			if len(c.written) == 0 {
				return
			}
		}
	}
}

func (c *bufferedConn) SetDeadline(t time.Time) error    { return c.SetReadDeadline(t) }
func (c *bufferedConn) SetWriteDeadline(time.Time) error { return nil }

func (c *bufferedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	select {
	case <-c.closed:
		return n, net.ErrClosed
	default:
		return n, err
	}
}

func (c *bufferedConn) Write(b []byte) (int, error) {
	select { // the next select would choose at random if the queue of a closed connection has room
	case <-c.closed:
		return 0, net.ErrClosed
	default:
	}
	select {
	case <-c.closed:
		return 0, net.ErrClosed
	case c.written <- append([]byte(nil), b...):
		return len(b), nil
	}
}

func (c *bufferedConn) Close() error {
	c.closing.Do(func() {
		close(c.closed)
		_ = c.Conn.SetWriteDeadline(time.Now().Add(time.Second)) // bounds the draining of the queue
		_ = c.Conn.SetReadDeadline(time.Unix(1, 0))
	})
	return nil
}
