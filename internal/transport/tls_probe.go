package transport

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/raft/internal/failurelog"
)

// This file tests whether this server and its peers would accept each other's certificates on a new
// connection. Open connections outlive a change of certificates or authorities, so only a new
// handshake shows what would happen after a restart.

const (
	probeInterval = 30 * time.Second // the age at which a result is renewed in the background
	probeMinAge   = time.Second      // the age at which a result is renewed for an operator
	probeTimeout  = 10 * time.Second
	probeMemory   = 5 * time.Minute // how long a server is probed after the last question about it
)

// probes holds the latest handshake with each peer. All groups of a host share it.
type probes struct {
	mu      sync.Mutex
	of      map[probed]*probe
	refused failurelog.Shared
}

type probed struct{ id, addr string }

type probe struct {
	askedAt, began time.Time
	running        chan struct{} // closed when the handshake ends; nil if none is running
	refusal        error
}

// Distrust returns why the latest test found that this server and a peer reject each other's
// certificates, or nil. It never waits, and starts a new test if the result is old.
func (n *Transport) Distrust(id, addr string) error {
	if n.tls == nil {
		return nil
	}
	ps, to := &n.tls.probes, probed{id, addr}
	ps.mu.Lock()
	defer ps.mu.Unlock()
	p := ps.of[to]
	if p == nil {
		ps.forgetUnasked()
		p = new(probe)
		ps.of[to] = p
	}
	p.askedAt = time.Now()
	n.startProbe(to, p, probeInterval)
	return p.refusal
}

// Reprobe tests again all peers that Distrust was asked about, and waits for each test until it has
// run for the given time.
func (n *Transport) Reprobe(patience time.Duration) {
	if n.tls == nil || patience <= 0 {
		return
	}
	ps, waits := &n.tls.probes, map[chan struct{}]time.Time{}
	ps.mu.Lock()
	ps.forgetUnasked()
	for to, p := range ps.of {
		if n.startProbe(to, p, probeMinAge); p.running != nil {
			waits[p.running] = p.began.Add(patience)
		}
	}
	ps.mu.Unlock()
	for ended, deadline := range waits {
		select {
		case <-ended:
		case <-time.After(time.Until(deadline)):
		}
	}
}

func (ps *probes) forgetUnasked() {
	for to, p := range ps.of {
		if time.Since(p.askedAt) > probeMemory {
			delete(ps.of, to)
		}
	}
}

// startProbe starts a test, unless the last one is younger than maxAge. The caller holds probes.mu.
func (n *Transport) startProbe(to probed, p *probe, maxAge time.Duration) {
	if p.running != nil || time.Since(p.began) < maxAge {
		return
	}
	ps, running := &n.tls.probes, make(chan struct{})
	test := func() {
		refusal := n.shakeHands(to)
		if refusal != nil {
			ps.refused.Failed(n.logger.Error, "a new connection to a peer fails because of a certificate", "peer", to.id, "error", refusal)
		}
		ps.mu.Lock()
		defer ps.mu.Unlock()
		p.refusal, p.running = refusal, nil
		close(running)
	}
	if n.spawn(test) {
		p.began, p.running = time.Now(), running
	}
}

// shakeHands opens a connection and ends it. It returns only errors about certificates. In TLS 1.3
// the peer rejects a client's certificate after the handshake, so shakeHands reads until the peer closes.
func (n *Transport) shakeHands(to probed) error {
	addr := n.address(to.id, to.addr)
	if !n.tls.usesTLS(addr) {
		return nil
	}
	conn, _, err := n.connect(to.id, addr, probeTimeout)
	if secured, ok := conn.(*tls.Conn); ok && err == nil {
		defer context.AfterFunc(n.tls.open, func() { secured.NetConn().Close() })()
		_ = secured.SetReadDeadline(time.Now().Add(probeTimeout))
		_ = secured.CloseWrite() // the read below reports a broken connection
		_, err = io.Copy(io.Discard, secured)
	}
	if conn != nil {
		conn.Close()
	}
	var unverified *tls.CertificateVerificationError
	var op *net.OpError
	if errors.As(err, &unverified) || errors.As(err, &op) && op.Op == "remote error" {
		return err
	}
	return nil
}
