package raftgrpc_test

import (
	"context"
	"crypto/tls"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/certs"
	"github.com/hashicorp/raft/raftgrpc"
	"github.com/hashicorp/raft/testing/rafttest"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

func TestCertificateInStatus(t *testing.T) {
	authority, err := certs.NewAuthority("cluster")
	must(t, err)
	watch := func(name string, end time.Time) grpc.DialOption {
		cert, err := authority.IssueUntil(end, name)
		must(t, err)
		return raftgrpc.WithCertificateWatch(&raft.TransportTLS{CertificateFile: "n1.pem", Config: func() (*tls.Config, error) {
			return &tls.Config{Certificates: []tls.Certificate{cert}, RootCAs: certs.Pool(authority)}, nil
		}})
	}
	errorOf := func(options ...grpc.DialOption) string {
		options = append(options, grpc.WithTransportCredentials(insecure.NewCredentials()), raftgrpc.WithLogger(hclog.NewNullLogger()))
		conf, store := raft.DefaultConfig(), raft.NewInmemStore()
		conf.LocalID, conf.Logger = "n1", hclog.NewNullLogger()
		r, err := raft.NewRaft(conf, new(rafttest.MockFSM), store, store, raft.NewInmemSnapshotStore(), raftgrpc.New("n1:0", options...))
		must(t, err)
		defer func() { must(t, r.Shutdown().Error()) }()
		if c := r.Status().Certificate; c != nil {
			return "error: " + c.Error + "."
		}
		return "unknown"
	}
	tomorrow := time.Now().AddDate(0, 0, 1)
	for want, got := range map[string]string{
		"unknown":                       errorOf(),
		"error: .":                      errorOf(watch("host", tomorrow)),
		`is for ["host"], not for "n1"`: errorOf(watch("host", tomorrow), raftgrpc.WithTLSServerIDs(nil)),
		"n1.pem expired on 2020-02-03":  errorOf(watch("n1", time.Date(2020, 2, 3, 0, 0, 0, 0, time.UTC))),
		"needs a Config":                errorOf(raftgrpc.WithCertificateWatch(new(raft.TransportTLS))),
	} {
		if !strings.Contains(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

// A server's own authorities can't show that a peer lacks its authority, or has a certificate from
// another.
func TestPeerTrust(t *testing.T) {
	ours, err := certs.NewAuthority("ours")
	must(t, err)
	other, err := certs.NewAuthority("other")
	must(t, err)
	configOf := func(issuer, trusted *certs.Authority) *tls.Config {
		cert, err := issuer.IssueUntil(time.Now().AddDate(1, 0, 0), "peer")
		must(t, err)
		pool := certs.Pool(trusted)
		return &tls.Config{Certificates: []tls.Certificate{cert}, ServerName: "peer", RootCAs: pool, ClientCAs: pool, ClientAuth: tls.RequireAndVerifyClientCert}
	}
	own := configOf(ours, ours)
	oldTLS := configOf(ours, other)
	// Refuses within the handshake, so that no write of gRPC can fail first.
	oldTLS.MaxVersion = tls.VersionTLS12
	for name, tt := range map[string]struct {
		peer      *tls.Config
		isRefused bool
	}{
		"same authority":                {own, false},
		"peer from another authority":   {configOf(other, ours), true},
		"peer that lacks our authority": {oldTLS, true},
	} {
		t.Run(name, func(t *testing.T) {
			listener, err := net.Listen("tcp", "127.0.0.1:0")
			must(t, err)
			server := grpc.NewServer(grpc.Creds(credentials.NewTLS(tt.peer)))
			go server.Serve(listener)
			defer server.Stop()
			trans := raftgrpc.New("n1:0", grpc.WithTransportCredentials(credentials.NewTLS(own)), raftgrpc.WithLogger(hclog.NewNullLogger()),
				raftgrpc.WithCertificateWatch(&raft.TransportTLS{Config: func() (*tls.Config, error) { return own, nil }}), checkMethodNames(t))
			defer trans.Close()
			addr := raft.ServerAddress(listener.Addr().String())
			_ = trans.CheckPeerTrust("n2", addr) // starts the test
			trans.CheckCertificate("n1", time.Minute)
			if err := trans.CheckPeerTrust("n2", addr); (err != nil) != tt.isRefused {
				t.Errorf("got %v", err)
			}
		})
	}
}

// checkMethodNames is an interceptor that expects "/service/method", as those for metrics do.
func checkMethodNames(t *testing.T) grpc.DialOption {
	return grpc.WithChainStreamInterceptor(func(ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, next grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
		if desc.StreamName == "" || method != "/RaftTransport/"+desc.StreamName {
			t.Errorf("an interceptor has seen the method %q, for the stream %q", method, desc.StreamName)
		}
		return next(ctx, desc, conn, method, options...)
	})
}
