package transport

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"time"

	"github.com/hashicorp/raft/internal/attest"
)

// Probes returns the tests of the peers' trust, or nil without TLS. All groups of a host share
// them.
func (n *Transport) Probes() *attest.Probes {
	if n.tls == nil {
		return nil
	}
	return n.tls.probes
}

// shakeHands opens a connection and ends it. It returns only errors about certificates. In TLS 1.3
// the peer rejects a client's certificate after the handshake, so shakeHands reads until the peer
// closes.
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
	return nil
}
