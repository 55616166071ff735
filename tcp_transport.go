package raft

import (
	"io"
	"net"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft/internal/dial"
)

// This file is the StreamLayer for plain TCP, and the constructors of a NetworkTransport that use it.

// TCPStreamLayer is a [StreamLayer] for plain TCP. For encryption and authentication see
// [NetworkTransportConfig].TLS.
type TCPStreamLayer struct {
	listener  net.Listener
	advertise net.Addr // the address that other servers dial; nil means the listener's
}

// NewTCPTransport returns a [NetworkTransport] that listens on bindAddr and advertises the address advertise to other
// servers. If advertise is nil, the listener's address is advertised. In that case the call fails if the listener has a
// wildcard address such as 0.0.0.0.
//
// advertise may be a *net.TCPAddr, or any other net.Addr of a TCP network with a
// host and a port, such as a host name: names are resolved at every dial.
func NewTCPTransport(bindAddr string, advertise net.Addr, maxPool int, timeout time.Duration, logOutput io.Writer) (*NetworkTransport, error) {
	return NewTCPTransportWithLogger(bindAddr, advertise, maxPool, timeout, newNetLogger(logOutput))
}

// NewTCPTransportWithLogger returns a transport that listens for TCP connections on bindAddr and logs to logger.
// See [NewTCPTransport].
func NewTCPTransportWithLogger(bindAddr string, advertise net.Addr, maxPool int, timeout time.Duration, logger hclog.Logger) (*NetworkTransport, error) {
	return NewTCPTransportWithConfig(bindAddr, advertise, &NetworkTransportConfig{
		MaxPool: maxPool,
		Timeout: timeout,
		Logger:  logger,
	})
}

// NewTCPTransportWithConfig returns a transport that listens for TCP connections on bindAddr, like
// [NewTCPTransport], with the settings in config. It sets config.Stream. It also fails if config.TLS is set but
// unusable for mutual authentication.
func NewTCPTransportWithConfig(bindAddr string, advertise net.Addr, config *NetworkTransportConfig) (*NetworkTransport, error) {
	if err := config.TLS.settings().Check(); err != nil {
		return nil, err
	}
	listener, err := net.Listen("tcp", bindAddr)
	if err != nil {
		return nil, err
	}
	stream := &TCPStreamLayer{listener: listener, advertise: advertise}
	if err := dial.CheckAdvertised(stream.Addr()); err != nil {
		listener.Close()
		return nil, err
	}
	config.Stream = stream
	return NewNetworkTransportWithConfig(config), nil
}

// Dial opens a TCP connection to a server within timeout. It resolves host names anew each time.
func (t *TCPStreamLayer) Dial(address ServerAddress, timeout time.Duration) (net.Conn, error) {
	return net.DialTimeout("tcp", string(address), timeout)
}

// Accept waits for the next incoming TCP connection and returns it.
func (t *TCPStreamLayer) Accept() (net.Conn, error) { return t.listener.Accept() }

// Close stops listening for TCP connections.
func (t *TCPStreamLayer) Close() error { return t.listener.Close() }

// Addr returns the address advertised to other servers, which defaults to the listener's.
func (t *TCPStreamLayer) Addr() net.Addr {
	if t.advertise != nil {
		return t.advertise
	}
	return t.listener.Addr()
}
