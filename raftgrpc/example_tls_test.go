package raftgrpc_test

import (
	"context"
	"crypto/tls"
	"net"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftgrpc"
	"github.com/hashicorp/raft/raftnode"
)

// fileCredentials are gRPC credentials for mutual TLS that read their files for each connection.
type fileCredentials struct {
	credentials.TransportCredentials // only tells gRPC that the protocol is TLS
	files                            *raft.TransportTLS
}

func newFileCredentials(files *raft.TransportTLS) credentials.TransportCredentials {
	return fileCredentials{credentials.NewTLS(nil), files}
}

func (c fileCredentials) load() (credentials.TransportCredentials, error) {
	config, err := c.files.Config()
	if err != nil {
		return nil, err
	}
	config.ClientCAs, config.ClientAuth = config.RootCAs, tls.RequireAndVerifyClientCert
	return credentials.NewTLS(config), nil
}

func (c fileCredentials) ClientHandshake(ctx context.Context, authority string, conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	current, err := c.load()
	if err != nil {
		return nil, nil, err
	}
	return current.ClientHandshake(ctx, authority, conn)
}

func (c fileCredentials) ServerHandshake(conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	current, err := c.load()
	if err != nil {
		return nil, nil, err
	}
	return current.ServerHandshake(conn)
}

func (c fileCredentials) Clone() credentials.TransportCredentials { return c }

// gRPC and the watch read the same files, so a new certificate or CA needs no restart. A certificate
// must name both the server's ID and the host of its address.
func ExampleWithCertificateWatch() {
	files := raftnode.TLSFiles("/etc/kv/server.pem", "/etc/kv/ca.crt")
	creds := newFileCredentials(files)
	trans := raftgrpc.New("n1:7000",
		grpc.WithTransportCredentials(creds), raftgrpc.WithTLSServerIDs(nil), raftgrpc.WithCertificateWatch(files))
	defer trans.Close()
	server := grpc.NewServer(grpc.Creds(creds))
	trans.Register(server)
}
