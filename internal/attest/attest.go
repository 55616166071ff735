// Package attest checks the sender IDs in messages against the TLS certificate of the connection's
// remote end (R29), watches a server's own certificate, and derives certificates from a secret. The
// type parameter ID stands for raft.ServerID.
package attest

import (
	"crypto/x509"
	"errors"
	"fmt"
	"io"
)

// CertifiedServers is the default mapping from a certificate to server IDs: its DNS names and its
// URIs.
func CertifiedServers[ID ~string](cert *x509.Certificate) []ID {
	servers := make([]ID, 0, len(cert.DNSNames)+len(cert.URIs))
	for _, name := range cert.DNSNames {
		servers = append(servers, ID(name))
	}
	for _, uri := range cert.URIs {
		servers = append(servers, ID(uri.String()))
	}
	return servers
}

// Peer holds the server IDs in the certificate of a connection's remote end. It is immutable.
type Peer[ID ~string] struct {
	Servers   []ID
	HasSecret bool // the certificate comes from a secret, whose holder may use any ID
}

// Includes reports whether the peer may use the server ID id.
func (p *Peer[ID]) Includes(id []byte) bool {
	for _, s := range p.Servers {
		if string(s) == string(id) {
			return true
		}
	}
	return p.HasSecret
}

// Check fails if a message's sender ID is not in the certificate. It accepts an empty ID, because
// servers before v1.3.7 send no ID, and most error responses carry none.
func (p *Peer[ID]) Check(sender []byte) error {
	if len(sender) > 0 && !p.Includes(sender) {
		return &SenderError{fmt.Sprintf("a message in the name of %q came with a certificate for %q", sender, p.Servers)}
	}
	return nil
}

// SenderError reports a message whose sender ID is not in the sender's certificate.
type SenderError struct{ text string }

func (e *SenderError) Error() string { return e.text }

// ErrUnnamedSender is returned for a request without a sender ID if the certificate does not name
// exactly one server.
var ErrUnnamedSender = errors.New("a request without a ServerID came with a certificate that does not name exactly one: " +
	"see raft.TransportTLS and raftgrpc.WithTLSServerIDs; a tool such as raftctl needs its own certificate, with one name")

// Attest returns the authenticated sender ID of a request. If the request has no ID, Attest returns
// the ID in the certificate. Without an ID, the node would identify the sender by its address,
// which is not authenticated.
func (p *Peer[ID]) Attest(sender []byte) ([]byte, error) {
	if len(sender) == 0 && !p.HasSecret {
		if len(p.Servers) != 1 {
			return nil, ErrUnnamedSender
		}
		return []byte(p.Servers[0]), nil
	}
	return sender, p.Check(sender)
}

// Verified is a marker value for the Reader of a raft.RPC that asks for a backup. It means that the
// sender's certificate was verified, and that the receiving transport requires a certificate on
// every connection. Transports outside this module cannot import the marker, so they never serve
// backups by mistake.
var Verified io.Reader = verified{}

type verified struct{}

func (verified) Read([]byte) (int, error) { return 0, io.EOF }
