package raftgrpc

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/attest"
	"google.golang.org/grpc"
)

// WithCertificateWatch tells the transport which certificate its gRPC credentials use, since gRPC does not reveal that.
// [raft.Status] then warns before the certificate expires, and raftctl advises against restarting a server whose
// certificate would keep it from reconnecting. Only Config, Skipped and the file names of source are used, so the result of
// raftnode.TLSFiles can be passed. The option does not enable TLS on any connection.
func WithCertificateWatch(source *raft.TransportTLS) grpc.DialOption {
	return option{set: func(s *settings) { s.watched = source }}
}

// CheckCertificate is like [raft.NetworkTransport.CheckCertificate]. It returns nil without [WithCertificateWatch].
func (t *Transport) CheckCertificate(id raft.ServerID, patience time.Duration) *raft.Certificate {
	return (*raft.Certificate)(t.certificate.State(string(id), patience))
}

var errNoConfig = errors.New("WithCertificateWatch needs a Config that returns the server's certificate")

// watchCertificate sets up the monitoring of the TLS certificate's expiry, and reads the certificate once.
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
		Spawn: func(f func()) bool {
			if t.isClosed() {
				return false
			}
			t.workers.run(f)
			return true
		},
	}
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
