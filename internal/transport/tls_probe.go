package transport

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"time"

	"github.com/hashicorp/raft/internal/attest"
	"github.com/hashicorp/raft/internal/dial"
)

// Probes returns the tests of the peers' trust, or nil without TLS. All groups of a host share
// them.
func (n *Transport) Probes() *attest.Probes {
	if n.tls == nil {
		return nil
	}
	return n.tls.probes
}

// shakeHands opens a connection and ends it. It returns only errors about certificates, and
// attest.ErrPlainPeer. In TLS 1.3 the peer rejects a client's certificate after the handshake, so
// shakeHands reads until the peer closes.
func (n *Transport) shakeHands(id, addr string) error {
	addr = n.address(id, addr)
	if !n.tls.usesTLS(addr) {
		return nil
	}
	conn, _, err := n.connect(id, addr, attest.ProbeTimeout)
	if secured, ok := conn.(*tls.Conn); ok && err == nil {
		defer context.AfterFunc(n.tls.open, func() { secured.NetConn().Close() })()
		_ = secured.SetReadDeadline(time.Now().Add(attest.ProbeTimeout))
		_ = secured.CloseWrite() // the read below reports a broken connection
		_, err = io.Copy(io.Discard, secured)
		if isAlert(err) {
			n.tls.names.prefer(addr, "")
		}
	}
	if conn != nil {
		conn.Close()
	}
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok || isAlert(err) {
		return err
	}
	if !n.tls.allowPlain && IsHandshakeHangUp(err) && n.answersPlain(addr) {
		return attest.ErrPlainPeer
	}
	return nil
}

// IsHandshakeHangUp reports whether the other end has closed or reset a connection with TLS.
func IsHandshakeHangUp(err error) bool { return errors.Is(err, ErrHungUp) || dial.IsHangUp(err) }

// answersPlain tells a server without TLS from a proxy whose server is down, which hangs up on a
// handshake too. It sends the opening of a connection for groups, which has no data.
func (n *Transport) answersPlain(addr string) bool {
	conn, err := n.stream.Dial(addr, attest.ProbeTimeout)
	if err != nil {
		return false
	}
	defer conn.Close()
	ctx, cancel := context.WithTimeout(n.tls.open, attest.ProbeTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	_, _ = conn.Write([]byte{GroupsKind}) // the read reports a broken connection
	const emptyText = 0xa0                // in MessagePack: the server refuses nothing
	var answer [1]byte
	_, err = io.ReadFull(conn, answer[:])
	return err == nil && answer[0] == emptyText
}
