package transport

import (
	"fmt"
	"os"
	"time"
)

// This file dials the connections that groups share. Such a dial may take longer than the
// transport's timeout, because a slow DNS lookup alone may exceed that timeout. The RPCs that wait
// for the dial still fail after the timeout. A second dial then starts in parallel with the slow
// one, so that a server that has come back is reached without extra delay.

var errStillDialing = fmt.Errorf("no connection yet: %w", os.ErrDeadlineExceeded)

// SetGroupDialTimeout sets how long dialing a connection for groups may take. It has no effect
// unless it is longer than the transport's timeout.
func (n *Transport) SetGroupDialTimeout(timeout time.Duration) { n.groupDial.Store(int64(timeout)) }

// dialPatiently dials a connection for groups, and returns the result of the first attempt that
// ends. Each time the transport's timeout passes without a result, it starts another attempt, or
// gives up if isWanted returns false. Closing stop ends the wait for a turn (see dialInTurn).
func (n *Transport) dialPatiently(id, addr string, firstCall uint64, stop <-chan struct{}, isWanted func() bool) (*peerConn, error) {
	timeout := time.Duration(n.groupDial.Load())
	if n.timeout <= 0 || timeout <= n.timeout {
		return n.dialInTurn(id, addr, firstCall, n.timeout, stop)
	}
	type result struct {
		conn *peerConn
		err  error
	}
	results, over := make(chan result), make(chan struct{})
	defer close(over)
	attempt := func() {
		conn, err := n.dialInTurn(id, addr, firstCall, timeout, stop)
		select {
		case results <- result{conn, err}:
		case <-over:
			if err == nil {
				n.pool.discard(conn)
			}
		}
	}
	for n.spawn(attempt) {
		select {
		case r := <-results:
			return r.conn, r.err
		case <-time.After(n.timeout):
			if !isWanted() {
				return nil, errStillDialing
			}
		}
	}
	return nil, n.errors.Shutdown
}

// failWaiting fails the calls that wait for the link's connection, and frees their requests. The
// link goes on dialing.
func (l *groupLink) failWaiting() (goesOn bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, c := range l.calls {
		c.finish(errStillDialing)
	}
	l.queue = newFrameQueue()
	return true
}

// isLinked reports whether groups have a working connection to a server.
func (n *Transport) isLinked(id, addr string) bool {
	n.groups.mu.RLock()
	defer n.groups.mu.RUnlock()
	l := n.groups.links[linkKey{id: id, addr: addr}]
	return l != nil && l.isConnected.Load()
}
