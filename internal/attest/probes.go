package attest

import (
	"errors"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft/internal/logging"
	"github.com/hashicorp/raft/internal/phrase"
)

// This file tests whether this server and its peers would accept each other's certificates on a new
// connection. Open connections outlive a change of certificates or authorities, so only a new
// handshake shows what would happen after a restart.

// ProbeTimeout is how long Probes.Shake should wait for a peer.
const ProbeTimeout = 10 * time.Second

const (
	probeInterval = 30 * time.Second // the age at which a result is renewed in the background
	probeMinAge   = time.Second      // the age at which a result is renewed for an operator
	probeMemory   = 5 * time.Minute  // how long a server is probed after the last question about it
)

// ErrPlainPeer is the result of a test if this server requires TLS, and the peer has none.
var ErrPlainPeer = errors.New("the peer " + phrase.RunsPlain)

// Probes holds the latest handshake with each peer. A nil *Probes finds nothing.
type Probes struct {
	// Shake tries a new connection, and returns only errors about certificates, and ErrPlainPeer.
	Shake func(id, addr string) error

	Spawn  func(func()) bool // starts a goroutine, unless the transport is closed
	Logger hclog.Logger

	mu      sync.Mutex
	of      map[probed]*probe
	refused logging.SharedFailures
}

type probed struct{ id, addr string }

type probe struct {
	askedAt, began time.Time
	running        chan struct{} // closed when the handshake ends; nil if none is running
	refusal        error
}

// Distrust returns why the latest test found that this server and a peer reject each other's
// certificates, or nil. It never waits, and starts a new test if the result is old.
func (ps *Probes) Distrust(id, addr string) error {
	if ps == nil {
		return nil
	}
	to := probed{id, addr}
	ps.mu.Lock()
	defer ps.mu.Unlock()
	p := ps.of[to]
	if p == nil {
		if ps.forgetUnasked(); ps.of == nil {
			ps.of = map[probed]*probe{}
		}
		p = new(probe)
		ps.of[to] = p
	}
	p.askedAt = time.Now()
	ps.start(to, p, probeInterval)
	return p.refusal
}

// Reprobe tests again all peers that Distrust was asked about, and waits for each test until it has
// run for the given time.
func (ps *Probes) Reprobe(patience time.Duration) {
	if ps == nil || patience <= 0 {
		return
	}
	waits := map[chan struct{}]time.Time{}
	ps.mu.Lock()
	ps.forgetUnasked()
	for to, p := range ps.of {
		if ps.start(to, p, probeMinAge); p.running != nil {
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

func (ps *Probes) forgetUnasked() {
	for to, p := range ps.of {
		if time.Since(p.askedAt) > probeMemory {
			delete(ps.of, to)
		}
	}
}

// start starts a test, unless the last one is younger than maxAge. The caller holds ps.mu.
func (ps *Probes) start(to probed, p *probe, maxAge time.Duration) {
	if p.running != nil || time.Since(p.began) < maxAge {
		return
	}
	running := make(chan struct{})
	test := func() {
		refusal := ps.Shake(to.id, to.addr)
		if errors.Is(refusal, ErrPlainPeer) {
			ps.refused.Failed(ps.Logger.Error, "a new connection to a peer fails because the peer has no TLS", "peer", to.id,
				"hint", "give that server the secret or a certificate")
		} else if refusal != nil && phrase.IsOtherSecret(refusal.Error()) {
			ps.refused.Failed(ps.Logger.Error, "a new connection to a peer fails because of the secret", "peer", to.id, "error", refusal,
				"hint", "give all servers the same secret")
		} else if refusal != nil {
			ps.refused.Failed(ps.Logger.Error, "a new connection to a peer fails because of a certificate", "peer", to.id, "error", refusal)
		}
		ps.mu.Lock()
		defer ps.mu.Unlock()
		p.refusal, p.running = refusal, nil
		close(running)
	}
	if ps.Spawn(test) {
		p.began, p.running = time.Now(), running
	}
}

// IsRefusal reports whether the text of an error says that one end has rejected the other's
// certificate. An error loses its type when it passes through gRPC or another server.
func IsRefusal(text string) bool {
	return strings.Contains(text, "x509: ") || strings.Contains(text, "remote error: tls: ") || phrase.IsOtherSecret(text)
}
