package transport

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"time"

	"github.com/hashicorp/raft/internal/attest"
	"github.com/hashicorp/raft/internal/dial"
)

// This file performs the TLS handshakes. Whatever the user's tls.Config says, both ends require and
// verify a certificate on every connection.

const (
	// tlsRecord is the first byte of a TLS connection. A plaintext connection begins with a type
	// byte instead.
	tlsRecord = 0x16

	// refusalLinger is the longest time that a refused connection stays open so that the peer can
	// read the reason.
	refusalLinger = time.Second
)

var (
	errNoPeer = errors.New("the connection begins neither with TLS nor with a request")

	// ErrHungUp reports that a server has closed the connection during the TLS handshake.
	ErrHungUp = errors.New("the server has hung up: it may not be configured for TLS")
)

// clientHandshake performs the client handshake and checks that the certificate names the server
// id. An empty id accepts any server of the cluster; the IDs in its responses are still checked
// against its certificate. name is the server name for the hello, if not that of the configuration.
// After a failure, raw is closed.
func (l *tlsLayer) clientHandshake(ctx context.Context, raw net.Conn, users *tls.Config, id, name string) (net.Conn, *identity, *handshakeError) {
	var peer *identity
	stage := noCertificate
	c := users.Clone()
	var secret *attest.Secret // the one that the server has chosen
	if len(l.secrets) > 0 {
		c.MaxVersion = 0 // a secret needs TLS 1.3; with certificates, the server applies the user's limit
		c.NextProtos = append(l.secrets.Protocols(), c.NextProtos...)
		c.GetClientCertificate = func(request *tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return clientCertificate(secret, users, request)
		}
	}
	c.ServerName = cmp.Or(name, c.ServerName)
	// The VerifyConnection callback below verifies the certificate, and checks the server ID
	// instead of the host name.
	c.InsecureSkipVerify = true
	c.VerifyPeerCertificate = nil
	c.VerifyConnection = func(state tls.ConnectionState) error {
		secret = l.secrets.Find(state.NegotiatedProtocol)
		if claimsSecret := attest.ClaimsSecret(state.PeerCertificates[0]); secret != nil || claimsSecret || l.config == nil {
			err := verifyHolder(secret, state)
			switch {
			case err == nil:
				peer, stage = &identity{HasSecret: true}, acceptedCertificate
			case claimsSecret:
				stage = refusedCertificate
			default:
				stage = foreignCertificate
			}
			return err
		}
		if err := verifyServer(users, state); errors.As(err, new(x509.UnknownAuthorityError)) {
			stage = foreignCertificate
			return err
		} else if err != nil {
			stage = refusedCertificate
			return err
		}
		peer = &identity{Servers: l.serverIDs(state.PeerCertificates[0])}
		if id != "" && !peer.Includes([]byte(id)) {
			stage = otherServer
			return fmt.Errorf("the remote server's certificate is for %q, not for %q", peer.Servers, id)
		}
		stage = acceptedCertificate
		return nil
	}
	// A resumed session would skip verification against the current configuration.
	c.ClientSessionCache = nil
	c.Renegotiation = tls.RenegotiateNever
	c.DynamicRecordSizingDisabled = true // small records don't help: only whole messages are useful
	conn := tls.Client(raw, c)
	err := conn.HandshakeContext(ctx)
	if err == nil {
		return conn, peer, nil
	}
	raw.Close()
	if errors.Is(err, io.EOF) {
		// Don't return io.EOF: callers take it to mean that the peer may not support pre-vote.
		err = ErrHungUp
	} else if stage == noCertificate && isAlert(err) {
		stage = earlyAlert
	}
	return nil, nil, &handshakeError{err, stage, name}
}

// asksForCertificate begins a handshake on a new connection, only to see whether the other end asks
// for a client certificate. It verifies nothing, and sends neither a certificate nor data.
func (n *Transport) asksForCertificate(ctx context.Context, users *tls.Config, addr, name string) (asks, isKnown bool) {
	timeout, hasTime := timeLeft(ctx)
	if !hasTime {
		return false, false
	}
	raw, err := n.stream.Dial(addr, timeout)
	if err != nil {
		return false, false
	}
	defer raw.Close()
	c := users.Clone()
	c.ServerName, c.InsecureSkipVerify = name, true
	c.VerifyPeerCertificate, c.VerifyConnection, c.ClientSessionCache = nil, nil, nil
	c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
		asks = true
		return nil, io.EOF
	}
	err = tls.Client(raw, c).HandshakeContext(ctx)
	return asks, asks || err == nil
}

// verifyServer verifies a server's chain with crypto/x509, and runs the callbacks of c. Unlike
// crypto/tls, it checks no host name, and does not apply the policy of FIPS mode or of the GODEBUG
// setting tlsauth to the chain, because Go does not export that. The handshake itself still applies
// the policy to the server's own key.
func verifyServer(c *tls.Config, state tls.ConnectionState) error {
	certs := state.PeerCertificates
	options := x509.VerifyOptions{Roots: cmp.Or(c.RootCAs, c.ClientCAs), Intermediates: x509.NewCertPool()}
	if c.Time != nil {
		options.CurrentTime = c.Time()
	}
	raw := [][]byte{certs[0].Raw}
	for _, cert := range certs[1:] {
		options.Intermediates.AddCert(cert)
		raw = append(raw, cert.Raw)
	}
	chains, err := certs[0].Verify(options)
	if err != nil {
		return &tls.CertificateVerificationError{UnverifiedCertificates: certs, Err: err}
	}
	if c.VerifyPeerCertificate != nil {
		if err := c.VerifyPeerCertificate(raw, chains); err != nil {
			return err
		}
	}
	if c.VerifyConnection != nil {
		state.VerifiedChains = chains
		return c.VerifyConnection(state)
	}
	return nil
}

// accepted detects whether an incoming connection uses TLS, and authenticates it if so. It refuses
// a plaintext connection unless AllowPlain is set.
func (l *tlsLayer) accepted(raw net.Conn, timeout time.Duration) (net.Conn, *identity, error) {
	conn, err := l.peek(raw, timeout)
	if err != nil {
		return nil, nil, err
	}
	switch first := conn.peeked[0]; {
	case first == tlsRecord:
		return l.serverHandshake(conn, timeout)
	case l.allowPlain:
		return conn, nil, nil
	case first <= GroupsKind:
		w := bufio.NewWriter(&deadlineWriter{raw, timeout})
		_ = l.protocol.WriteResponse(w, Response{Error: ErrTLSOnly})
		_ = w.Flush()
		return nil, nil, ErrTLSOnly
	default:
		return nil, nil, errNoPeer
	}
}

// serverHandshake performs the TLS handshake on an incoming connection, and returns the secured
// connection and the server IDs in the client's certificate.
func (l *tlsLayer) serverHandshake(raw net.Conn, timeout time.Duration) (net.Conn, *identity, error) {
	var secret *attest.Secret
	choose := func(hello *tls.ClientHelloInfo) (c *tls.Config, err error) {
		if c, secret, err = l.configForClient(hello.SupportedProtos); err != nil {
			return nil, err
		}
		c = c.Clone()
		c.ClientAuth = tls.RequireAndVerifyClientCert
		c.ClientCAs = cmp.Or(c.ClientCAs, c.RootCAs)
		c.SessionTicketsDisabled = true
		c.DynamicRecordSizingDisabled = true
		return c, nil
	}
	ctx, cancel := context.WithTimeout(l.open, timeout)
	defer cancel()
	conn := tls.Server(raw, &tls.Config{GetConfigForClient: choose})
	err := conn.HandshakeContext(ctx)
	switch state := conn.ConnectionState(); {
	case isAlert(err) && secret != nil && state.NegotiatedProtocol == "":
		return nil, nil, ErrOtherSecret
	case err != nil:
		return nil, nil, err
	case secret != nil:
		return conn, &identity{HasSecret: true}, nil
	default:
		return conn, &identity{Servers: l.serverIDs(state.PeerCertificates[0])}, nil
	}
}

// peekedConn is a connection that first replays bytes already read from it.
type peekedConn struct {
	net.Conn
	peeked []byte
}

func (c *peekedConn) Read(p []byte) (int, error) {
	if len(c.peeked) == 0 {
		return c.Conn.Read(p)
	}
	n := copy(p, c.peeked)
	c.peeked = c.peeked[n:]
	return n, nil
}

// peek reads the first bytes of an accepted connection. A TLS client sends them at once. With
// AllowPlain there is no timeout, because a leader's plaintext connection may stay silent until
// there are entries to replicate.
func (l *tlsLayer) peek(raw net.Conn, timeout time.Duration) (*peekedConn, error) {
	ctx := l.open
	if !l.allowPlain {
		within, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		ctx = within
	}
	defer context.AfterFunc(ctx, func() { raw.Close() })()
	buf := make([]byte, 1<<10)
	n, err := io.ReadAtLeast(raw, buf, 1)
	return &peekedConn{raw, buf[:n]}, err
}

// dismiss closes a refused connection in a way that lets the peer read the reason. It closes the
// write side first, so that a peer that has pooled the connection does not wait for another
// response. It then discards input until the peer closes or refusalLinger has passed, because
// closing with unread data would reset the connection.
func (l *tlsLayer) dismiss(conn net.Conn) {
	if c, ok := conn.(interface{ CloseWrite() error }); ok {
		_ = c.CloseWrite()
	}
	ctx, cancel := context.WithTimeout(l.open, refusalLinger)
	defer cancel()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	_, _ = io.Copy(io.Discard, conn)
	conn.Close()
}

// isSilent reports whether a handshake failed because the peer went away, timed out or spoke
// another protocol, rather than with a TLS error.
func isSilent(err error) bool {
	var op *net.OpError
	return errors.Is(err, io.EOF) || errors.Is(err, net.ErrClosed) || errors.Is(err, context.Canceled) || errors.Is(err, errNoPeer) || dial.IsTimeout(err) ||
		errors.As(err, &op) && !isAlert(err)
}

// begin registers a handshake in progress. If there are too many, it closes the connection of the
// oldest.
func (l *tlsLayer) begin(g *greeting) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.greeting = append(l.greeting, g)
	if len(l.greeting) > l.maxGreeting {
		go l.greeting[0].conn.Close() // the Close of a user's StreamLayer may block
		l.greeting = slices.Delete(l.greeting, 0, 1)
	}
}

func (l *tlsLayer) end(g *greeting) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if i := slices.Index(l.greeting, g); i >= 0 {
		l.greeting = slices.Delete(l.greeting, i, i+1)
	}
}

// greet authenticates an accepted connection, and then serves or refuses it.
func (n *Transport) greet(conn net.Conn) {
	g := &greeting{conn}
	n.tls.begin(g)
	defer n.tls.end(g)
	renewals := n.tls.renewals.Load()
	secured, peer, err := n.tls.accepted(conn, n.stall)
	if err == nil {
		n.serve(secured, peer)
		if n.tls.renewals.Load() != renewals {
			secured.Close() // CloseStreams was called during the handshake
		}
		return
	}
	if isSilent(err) { // port scanners, and peers that have given up
		n.logger.Debug("refused a connection", "remote-address", remoteAddress(conn), "error", err)
	} else {
		n.tls.refused.Failed(n.logger.Warn, "refused a connection", "remote-address", remoteAddress(conn), "error", err)
	}
	n.tls.dismiss(conn)
}
