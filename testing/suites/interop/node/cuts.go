package node

import (
	"errors"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// cuttable is a StreamLayer over TCP whose outgoing connections to chosen servers can be blocked by
// a test. The block is one-way: those servers can still connect to this server, unless the test
// blocks their connections too.
type cuttable struct {
	net.Listener

	mu     sync.Mutex
	cut    []string
	dialed map[string][]net.Conn // by address
}

var errCut = errors.New("the test has cut the link to this server")

func (c *cuttable) listen(addr string) (_ *raft.NetworkTransport, err error) {
	if c.Listener, err = net.Listen("tcp", addr); err != nil {
		return nil, err
	}
	c.dialed = map[string][]net.Conn{}
	return raft.NewNetworkTransport(c, maxPool, transportTimeout, os.Stderr), nil
}

// Dial implements raft.StreamLayer.
func (c *cuttable) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	c.mu.Lock()
	// Dialing under the lock is fine, because a loopback connection succeeds or fails at once.
	defer c.mu.Unlock()
	addr := string(to)
	if slices.Contains(c.cut, addr) {
		return nil, errCut
	}
	conn, err := net.DialTimeout("tcp", addr, timeout)
	if err == nil {
		c.dialed[addr] = append(c.dialed[addr], conn)
	}
	return conn, err
}

// cutOff ends the connections to the given addresses and refuses new ones. All other addresses can
// be reached again.
func (c *cuttable) cutOff(addrs []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.cut = addrs
	for _, addr := range addrs {
		for _, conn := range c.dialed[addr] {
			_ = conn.Close() // the transport may have closed it
		}
		delete(c.dialed, addr)
	}
}
