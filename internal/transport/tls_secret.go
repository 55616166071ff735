package transport

import (
	"crypto/tls"
	"errors"

	"github.com/hashicorp/raft/internal/attest"
	"github.com/hashicorp/raft/internal/phrase"
)

// This file has the part of the TLS handshake that uses a secret. A client offers all its secrets,
// and the server chooses one that it has too. Both then present and demand a certificate from that
// secret's authority alone. Without a common secret they use their own certificates, if they have
// any. So a rolling restart can add or drop a secret or a certificate, and never opens the port.

var (
	// ErrOtherSecret reports a handshake that has failed because one end needs a secret that the
	// other lacks.
	ErrOtherSecret = errors.New("the two ends " + phrase.NoCommonSecret)

	errOpenBesideSecret = errors.New(phrase.OpenBesideSecret + ": restart without Insecure (AllowPlain) once all servers have the secret")
)

// otherSecretError is ErrOtherSecret, together with the certificate that the server has presented.
type otherSecretError struct {
	refusal *tls.CertificateVerificationError
}

func (otherSecretError) Error() string     { return ErrOtherSecret.Error() }
func (e otherSecretError) Unwrap() []error { return []error{ErrOtherSecret, e.refusal} }

// CheckSecretProtects returns an error if the transport has a secret, and accepts plaintext too.
func (n *Transport) CheckSecretProtects() error {
	if n.tls != nil && n.tls.allowPlain && len(n.tls.secrets) > 0 {
		return errOpenBesideSecret
	}
	return nil
}

// secretConfig returns the configuration of a handshake with one secret.
func secretConfig(s *attest.Secret) *tls.Config {
	return &tls.Config{Certificates: []tls.Certificate{*s.Certificate}, RootCAs: s.Authority, MinVersion: tls.VersionTLS13}
}

// configForClient chooses a server's configuration by the protocols that its client offers.
func (l *tlsLayer) configForClient(offered []string) (*tls.Config, *attest.Secret, error) {
	if s := l.secrets.Find(offered...); s != nil {
		c := secretConfig(s)
		c.NextProtos = []string{s.Protocol}
		if users, err := l.currentConfig(); err == nil { // a secret works without the certificates
			c.CurvePreferences = users.CurvePreferences
		}
		return c, s, nil
	}
	if l.config == nil { // the certificate shows the client that it needs a secret
		return secretConfig(l.secrets[0]), l.secrets[0], nil
	}
	c, err := l.currentConfig()
	return c, nil, err
}

// clientCertificate returns the certificate for a server that has chosen the secret s. If s is nil,
// it chooses among the user's as package tls does.
func clientCertificate(s *attest.Secret, users *tls.Config, request *tls.CertificateRequestInfo) (*tls.Certificate, error) {
	if s != nil {
		return s.Certificate, nil
	}
	if users.GetClientCertificate != nil {
		return users.GetClientCertificate(request)
	}
	for _, cert := range users.Certificates {
		if request.SupportsCertificate(&cert) == nil {
			return &cert, nil
		}
	}
	return new(tls.Certificate), nil
}

// verifyHolder verifies the certificate of a server that has chosen the secret s, or none if s is
// nil.
func verifyHolder(s *attest.Secret, state tls.ConnectionState) error {
	if s == nil {
		return otherSecretError{&tls.CertificateVerificationError{UnverifiedCertificates: state.PeerCertificates, Err: ErrOtherSecret}}
	}
	return verifyServer(secretConfig(s), state)
}
