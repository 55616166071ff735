package transport

import (
	"crypto/tls"
	"errors"
	"net"
	"net/netip"
	"sync"
)

// This file decides whether a TLS hello names the dialed host (SNI). A gateway that routes by that
// name needs it. But a name also changes which certificate a peer presents, and what its callbacks
// see. So a dial first sends no name, tries once with the name if that handshake fails, and
// remembers for the address which way has worked.

// serverNames holds the addresses whose next handshake begins with the host's name.
type serverNames struct {
	mu      sync.Mutex
	isNamed map[string]bool
}

// inOrder returns the names to try for an address, where "" leaves the configuration as it is.
func (s *serverNames) inOrder(addr string, users *tls.Config) []string {
	host, _, err := net.SplitHostPort(addr)
	if _, notIP := netip.ParseAddr(host); err != nil || notIP == nil || host == "" || users.ServerName != "" {
		return []string{""}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isNamed[addr] {
		return []string{host, ""}
	}
	return []string{"", host}
}

// prefer makes the next dial of an address begin with a name that inOrder has returned.
func (s *serverNames) prefer(addr, name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if name == "" {
		delete(s.isNamed, addr)
		return
	}
	if s.isNamed == nil {
		s.isNamed = map[string]bool{}
	}
	s.isNamed[addr] = true
}

// forgetUnprovenName forgets the name for the address of a connection that ends without any valid
// response. A handshake alone proves little: in TLS 1.3 a server refuses a client only afterwards,
// and on a shared port the name may lead to another service.
func (c *peerConn) forgetUnprovenName() {
	if c.peer != nil && !c.hasAnswered.Load() {
		c.net.tls.names.prefer(c.addr, "")
	}
}

// isAlert reports whether the other end of a TLS connection has sent an error.
func isAlert(err error) bool {
	var op *net.OpError
	return errors.As(err, &op) && op.Op == "remote error"
}

// handshakeStage is how far a client's handshake has come. If both handshakes of a dial fail, the one
// that has come further has probably reached the server, so its error is the one to report.
type handshakeStage int

const (
	noCertificate      handshakeStage = iota // as with a gateway that hangs up
	foreignCertificate                       // as with a gateway's own, or one for a public site
	otherServer                              // the certificate is of the cluster, but for another ID
	refusedCertificate                       // for example, it has expired
	acceptedCertificate
)

// handshakeError is the failure of a client's handshake.
type handshakeError struct {
	error
	stage handshakeStage
}
