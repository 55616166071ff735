package main

import (
	"errors"
	"fmt"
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
	if err != nil {
		return nil, err
	}
	if err := checkReachable(conf, l.Addr().(*net.TCPAddr).IP); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return &peerStream{l, conf}, nil
}

// checkReachable returns an error if this node's host name has made it listen on a loopback address,
// although a node of -join is on another machine. Debian and Ubuntu resolve a machine's own name to
// 127.0.1.1.
func checkReachable(conf *config, bound net.IP) error {
	name, _, _ := net.SplitHostPort(conf.raftAddr)
	if !bound.IsLoopback() || net.ParseIP(name) != nil || conf.advertised() != conf.raftAddr {
		return nil
	}
	for _, other := range conf.join {
		addr, err := net.ResolveTCPAddr("tcp", other)
		if errors.As(err, new(*net.DNSError)) || err == nil && addr.IP != nil && !addr.IP.IsLoopback() {
			return fmt.Errorf("%s resolves to the loopback address %s, at which %s can't reach this node: "+
				"correct the name in /etc/hosts, or use IP addresses", name, bound, other)
		}
	}
	return nil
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
