package raftgrpc_test

import (
	"crypto/tls"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/certs"
	"github.com/hashicorp/raft/raftgrpc"
	"github.com/hashicorp/raft/testing/rafttest"
	"google.golang.org/grpc"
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
