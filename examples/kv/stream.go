package main

import (
	"net"
	"time"

	"github.com/hashicorp/raft"
)

// peerTimeout bounds one request between nodes.
const peerTimeout = 10 * time.Second

// peerStream is the network between nodes: plain TCP, to which the transport adds TLS. It is a
// [raft.StreamLayer].
type peerStream struct {
	net.Listener
	conf *config
}

// listenForPeers listens for other nodes. The caller closes the stream.
func listenForPeers(conf *config) (*peerStream, error) {
	l, err := net.Listen("tcp", conf.raftAddr)
	return &peerStream{l, conf}, err
}

// advertised is a net.Addr that keeps an address as the user wrote it. A host name is not resolved,
// so that the node is still found after its IP address changes.
type advertised string

func (advertised) Network() string  { return "tcp" }
func (a advertised) String() string { return string(a) }

// Addr returns the address that this node advertises to other nodes.
func (s *peerStream) Addr() net.Addr {
	if s.conf.raftAdvertise != "" {
		return advertised(s.conf.raftAdvertise)
	}
	return s.Listener.Addr()
}

// Dial implements [raft.StreamLayer].
func (s *peerStream) Dial(addr raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	return s.conf.dialer(timeout).Dial("tcp", string(addr))
}

// dialer returns the dialer for connections to other nodes, which honours -dial-from.
func (c *config) dialer(timeout time.Duration) *net.Dialer {
	d := &net.Dialer{Timeout: timeout}
	if c.dialFrom != nil {
		d.LocalAddr = &net.TCPAddr{IP: c.dialFrom}
	}
	return d
}
