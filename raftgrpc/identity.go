package raftgrpc

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/attest"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
)

// This file checks the sender ID of each message against the connection's TLS certificate (R29), if
// WithTLSServerIDs is set.

// WithTLSServerIDs authenticates servers by the certificates at both ends of each connection.
// A cluster on several machines needs this option or [WithUnverifiedServers].
//
// ids returns the IDs that the holder of a certificate may use. If it is nil, they are the
// certificate's DNS names and URIs, compared exactly, without wildcards. A request meant for any
// other ID fails before it is sent, and requests and responses that bear another ID are refused.
// Provide ids if your server IDs are not DNS names or URIs, for example if they have the form
// host:port. A name shared by several certificates must not be any server's ID.
//
// Both ends must use TLS from package credentials. The dial options must include this server's
// certificate, and the [grpc.Server] must verify client certificates, with ClientAuth set to
// tls.VerifyClientCertIfGiven or tls.RequireAndVerifyClientCert. Raft requests without a
// certificate are refused.
func WithTLSServerIDs(ids func(*x509.Certificate) []raft.ServerID) grpc.DialOption {
	if ids == nil {
		ids = attest.CertifiedServers[raft.ServerID]
	}
	return option{set: func(s *settings) { s.serverIDs = ids }}
}

// identity holds the server IDs in the certificate of a connection's remote end.
type identity = attest.Peer[raft.ServerID]

var errNoCertificate = errors.New("the peer has presented no verified TLS certificate: see raftgrpc.WithTLSServerIDs")

// identify returns the identity in a connection's verified peer certificate.
func (s *settings) identify(info credentials.AuthInfo) (*identity, error) {
	tls, ok := info.(credentials.TLSInfo)
	if !ok || len(tls.State.VerifiedChains) == 0 {
		return nil, errNoCertificate
	}
	return &identity{Servers: s.serverIDs(tls.State.PeerCertificates[0])}, nil
}

// caller returns the authenticated identity of a call's client, or nil without WithTLSServerIDs.
func (t *Transport) caller(ctx context.Context) (*identity, error) {
	if t.isConfined() {
		return nil, t.admitConfined(ctx)
	}
	if t.serverIDs == nil {
		return nil, nil
	}
	var info credentials.AuthInfo
	if p, ok := peer.FromContext(ctx); ok {
		info = p.AuthInfo
	}
	caller, err := t.identify(info)
	return caller, t.forgery(ctx, err)
}

// attest checks an incoming request's sender ID against the caller's certificate, and fills in a
// missing ID.
func (t *Transport) attest(ctx context.Context, caller *identity, h *raft.RPCHeader) (err error) {
	if caller != nil {
		h.ID, err = caller.Attest(h.ID)
	}
	return t.forgery(ctx, err)
}

// forgery logs err, a failure to authenticate a request's sender, and returns it as the gRPC status
// Unauthenticated. It returns nil if err is nil.
func (t *Transport) forgery(ctx context.Context, err error) error {
	if err == nil {
		return nil
	}
	p, _ := peer.FromContext(ctx)
	t.forged.log(t.logger.Error, "refused a request because of its sender's certificate", "peer", p.String(), "error", err)
	return status.Error(codes.Unauthenticated, err.Error())
}

// destination verifies that a call reaches the intended server. It implements gRPC's per-call
// credentials, because gRPC consults credentials after connecting but before sending. A call to the
// wrong server thus fails before any data is sent.
type destination struct {
	t    *Transport
	id   raft.ServerID            // the server that the call is meant for; empty accepts any
	peer atomic.Pointer[identity] // the authenticated remote end; nil without WithTLSServerIDs
}

// failFast overrides a service's waitForReady. A call must fail when its connection is refused,
// because followers tell by that error that their leader is dead.
var failFast = []grpc.CallOption{grpc.WaitForReady(false)}

func (d *destination) options() []grpc.CallOption {
	if d.t.serverIDs == nil {
		return failFast
	}
	return []grpc.CallOption{failFast[0], grpc.PerRPCCredentials(d)}
}

// RequireTransportSecurity returns true, which tells gRPC to make the call only over a secure
// connection.
func (d *destination) RequireTransportSecurity() bool { return true }

// GetRequestMetadata is called by gRPC before it sends a call. It adds no metadata, but fails if
// the connection leads to a server other than the intended one.
func (d *destination) GetRequestMetadata(ctx context.Context, _ ...string) (map[string]string, error) {
	info, _ := credentials.RequestInfoFromContext(ctx)
	peer, err := d.t.identify(info.AuthInfo)
	if err == nil && d.id != "" && !peer.Includes([]byte(d.id)) {
		err = fmt.Errorf("the peer's certificate is for %q, not for %q", peer.Servers, d.id)
	}
	if err != nil {
		return nil, status.Error(codes.Unauthenticated, err.Error())
	}
	d.peer.Store(peer)
	return nil, nil
}

// check fails if a response's sender ID is not in the server's certificate.
func (d *destination) check(answer message) error {
	if peer := d.peer.Load(); peer != nil {
		return peer.Check(answer.Header().ID)
	}
	return nil
}
