package raftgrpc

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/attest"
	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
)

// WithCertificateWatch tells the transport which certificate its gRPC credentials use, since gRPC
// does not reveal that. [raft.Status] then warns before the certificate expires, and raftctl
// advises against restarting a server whose certificate would keep it from reconnecting, or that
// its peers would refuse.
//
// The Config of source must return the certificate and the CAs that gRPC would use for a new
// connection. Pass the result of raftnode.TLSFiles only if the credentials read it for each
// connection, as in the example. Credentials that were made once keep their first certificate: a
// renewal of the files would end the warning, and that certificate would still expire. With such
// credentials, let Config return their tls.Config, and restart the server after a renewal.
//
// Only Config, Skipped and the file names of source are used. The option does not enable TLS on any
// connection.
func WithCertificateWatch(source *raft.TransportTLS) grpc.DialOption {
	return option{set: func(s *settings) { s.watched = source }}
}

// CheckCertificate is like [raft.NetworkTransport.CheckCertificate]. It returns nil without
// [WithCertificateWatch].
func (t *Transport) CheckCertificate(id raft.ServerID, patience time.Duration) *raft.Certificate {
	t.probes.Reprobe(patience)
	return (*raft.Certificate)(t.certificate.State(string(id), patience))
}

// CheckPeerTrust is like [raft.NetworkTransport.CheckPeerTrust]. It returns nil without
// [WithCertificateWatch].
func (t *Transport) CheckPeerTrust(id raft.ServerID, addr raft.ServerAddress) error {
	return t.probes.Distrust(string(id), string(addr))
}

// shakeHands tests a new connection, and returns only errors about certificates. In TLS 1.3 a peer
// refuses a certificate after the client's handshake. If gRPC's first write then fails, it reports
// that in place of the peer's alert. So such a failure is tried again, and counts if it persists.
func (t *Transport) shakeHands(id, addr string) (err error) {
	const attempts = 3
	for range attempts {
		err = t.tryConnection(id, addr)
		switch {
		case err == nil || attest.IsRefusal(err.Error()):
			return err
		case !isFailedFirstWrite(err.Error()):
			return nil
		}
	}
	return fmt.Errorf("the peer closes each connection right after the handshake, as it does if it refuses this server's certificate: %w", err)
}

// isFailedFirstWrite reports whether gRPC's reason for a failed connection is a write after the
// handshake.
func isFailedFirstWrite(reason string) bool {
	has := func(s string) bool { return strings.Contains(reason, s) }
	return (has("failed to write ") || has("write tcp")) && !has("while dialing") && !has("handshake failed")
}

// tryConnection opens a connection and ends it. It returns gRPC's reason if the connection fails.
func (t *Transport) tryConnection(id, addr string) error {
	c, err := t.conns.dial(raft.ServerID(id), t.reach(raft.ServerID(id), raft.ServerAddress(addr)), false)
	if err != nil {
		return nil
	}
	defer t.conns.discard(c)
	ctx, cancel := context.WithTimeout(t.open, attest.ProbeTimeout)
	defer cancel()
	c.Connect()
	for state := c.GetState(); state != connectivity.TransientFailure; state = c.GetState() {
		if state == connectivity.Ready || !c.WaitForStateChange(ctx, state) {
			return nil
		}
	}
	return dialFailure(ctx, c)
}

// spawn runs a function on a goroutine that Close waits for, unless the transport is closed.
func (t *Transport) spawn(f func()) bool {
	if t.isClosed() {
		return false
	}
	t.workers.run(f)
	return true
}

var errNoConfig = errors.New("WithCertificateWatch needs a Config that returns the server's certificate")

// watchCertificate sets up the monitoring of the TLS certificate's expiry, and reads the
// certificate once.
func (t *Transport) watchCertificate(source raft.TransportTLS) {
	t.certificate = &attest.Watch{
		Files: attest.Files{Certificate: source.CertificateFile, Authority: source.AuthorityFile}, Logger: t.logger,
		Skipped: source.Skipped,
		Config: func() (config *tls.Config, err error) {
			if source.Config != nil {
				config, err = source.Config()
			}
			if config == nil && err == nil {
				err = errNoConfig
			}
			return config, err
		},
		Spawn: t.spawn,
	}
	t.probes = &attest.Probes{Shake: t.shakeHands, Spawn: t.spawn, Logger: t.logger}
	if t.serverIDs != nil {
		t.certificate.ServerIDs = func(cert *x509.Certificate) (ids []string) {
			for _, id := range t.serverIDs(cert) {
				ids = append(ids, string(id))
			}
			return ids
		}
	}
	if err := t.certificate.Read(); err != nil {
		t.logger.Error("the TLS certificate can't be read", "error", err)
	}
}
