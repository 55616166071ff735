package raft

import (
	"crypto/tls"
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/hashicorp/raft/internal/attest"
	"github.com/hashicorp/raft/internal/testkit/leaks"
	"github.com/hashicorp/raft/internal/transport"
)

var oldSecret, newSecret = strings.Repeat("0a", 16) + "\n", strings.Repeat("1b", 16) + "\n"

func withSecret(t *testing.T, settings *TransportTLS, text string) *TransportTLS {
	must(t, settings.SetSecret(text))
	return settings
}

// Two servers connect, in both directions, if and only if they share a secret or an authority.
func TestSecretAdmitsItsHolders(t *testing.T) {
	authority := newAuthority(t)
	secret := func(text string) *TransportTLS { return withSecret(t, new(TransportTLS), text) }
	both := func(text string) *TransportTLS { return withSecret(t, certified(authority, "a", "b"), text) }
	pinned := func(settings *TransportTLS) *TransportTLS {
		config, err := settings.Config()
		must(t, err)
		config = config.Clone()
		config.MinVersion, config.MaxVersion = tls.VersionTLS12, tls.VersionTLS12
		settings.Config = func() (*tls.Config, error) { return config, nil }
		return settings
	}
	for _, tt := range []struct {
		name string
		ends [2]*TransportTLS
		want error
	}{
		{"the same secret", [2]*TransportTLS{secret(oldSecret), secret(oldSecret)}, nil},
		{"a secret is added", [2]*TransportTLS{secret(oldSecret), secret(newSecret + oldSecret)}, nil},
		{"a secret is dropped", [2]*TransportTLS{secret(newSecret), secret(oldSecret + newSecret)}, nil},
		{"a certificate is added", [2]*TransportTLS{secret(oldSecret), both(oldSecret)}, nil},
		{"only certificates remain", [2]*TransportTLS{certified(authority, "a", "b"), both(oldSecret)}, nil},
		{"certificates for TLS 1.2 are added", [2]*TransportTLS{secret(oldSecret), pinned(both(oldSecret))}, nil},
		{"only those for TLS 1.2 remain", [2]*TransportTLS{pinned(certified(authority, "a", "b")), pinned(both(oldSecret))}, nil},
		{"another secret", [2]*TransportTLS{secret(oldSecret), secret(newSecret)}, transport.ErrOtherSecret},
		{"another secret and a certificate", [2]*TransportTLS{secret(oldSecret), both(newSecret)}, transport.ErrOtherSecret},
		{"a certificate", [2]*TransportTLS{secret(oldSecret), certified(authority, "a", "b")}, transport.ErrOtherSecret},
	} {
		t.Run(tt.name, func(t *testing.T) {
			leaks.Check(t)
			for i := range tt.ends {
				b := newTestTransport(t, &NetworkTransportConfig{TLS: tt.ends[i]})
				consume(t, b, func(rpc RPC) { rpc.Respond(&RequestVoteResponse{RPCHeader: RPCHeader{ID: []byte("b")}}, nil) })
				a := newTestTransport(t, &NetworkTransportConfig{TLS: tt.ends[1-i]})
				if err := requestsOf("a")["a vote"](a, b.LocalAddr()); !errors.Is(err, tt.want) {
					t.Errorf("direction %d: got %v, want %v", i, err, tt.want)
				}
			}
		})
	}
}

// A stranger knows what crosses the network in the clear, the protocol's name, and verifies nothing.
func TestSecretKeepsStrangersOut(t *testing.T) {
	leaks.Check(t)
	authority, own := newAuthority(t), withSecret(t, new(TransportTLS), oldSecret)
	theirs, err := attest.ParseSecrets(newSecret)
	must(t, err)
	stolen := tls.Certificate{Certificate: own.secrets[0].Certificate.Certificate, PrivateKey: theirs[0].Certificate.PrivateKey}
	for _, settings := range []*TransportTLS{own, withSecret(t, certified(authority, "b"), oldSecret)} {
		b := newTestTransport(t, &NetworkTransportConfig{TLS: settings})
		for _, protocols := range [][]string{nil, own.secrets.Protocols()} {
			for name, cert := range map[string]tls.Certificate{"none": {}, "another secret's": theirs[0].Certificate, "the server's": stolen} {
				conn, err := tls.Dial("tcp", string(b.LocalAddr()), &tls.Config{InsecureSkipVerify: true, NextProtos: protocols,
					GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &cert, nil }})
				must(t, err)
				_ = conn.CloseWrite() // the read reports the refusal
				if _, err = io.ReadAll(conn); err == nil || !attest.IsRefusal(err.Error()) {
					t.Errorf("with %s certificate and the protocols %q: %v", name, protocols, err)
				}
				conn.Close()
			}
		}
	}
}

// A server that names the right protocol must still prove the secret.
func TestSecretRefusesAnImpostor(t *testing.T) {
	leaks.Check(t)
	own, theirs := withSecret(t, new(TransportTLS), oldSecret), withSecret(t, new(TransportTLS), newSecret)
	theirs.secrets[0].Protocol = own.secrets[0].Protocol
	theirs.secrets[0].Authority = own.secrets[0].Authority
	b := newTestTransport(t, &NetworkTransportConfig{TLS: theirs})
	consume(t, b, func(rpc RPC) { t.Errorf("the impostor has got %+v", rpc.Command); rpc.Respond(nil, nil) })
	a := newTestTransport(t, &NetworkTransportConfig{TLS: own})
	if err := requestsOf("a")["a vote"](a, b.LocalAddr()); !errors.As(err, new(*tls.CertificateVerificationError)) {
		t.Errorf("got %v", err)
	}
}
