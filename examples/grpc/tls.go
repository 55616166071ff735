package main

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"

	"github.com/hashicorp/raft/raftgrpc"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

// tlsFiles names the PEM files of a server or a client. Both are empty without TLS.
type tlsFiles struct {
	authority   string // the certificate of the cluster's CA
	certificate string // a server's certificate and key
}

// clientOption returns how a client dials the servers. It needs no certificate of its own.
func (f tlsFiles) clientOption() (grpc.DialOption, error) {
	if f.authority == "" {
		return grpc.WithTransportCredentials(insecure.NewCredentials()), nil
	}
	roots, err := f.roots()
	return grpc.WithTransportCredentials(credentials.NewTLS(&tls.Config{RootCAs: roots})), err
}

// serverOptions returns how a server accepts connections, and how it dials the other servers.
func (f tlsFiles) serverOptions() (grpc.ServerOption, []grpc.DialOption, error) {
	if f == (tlsFiles{}) { // the cluster then starts only on loopback addresses
		plain := insecure.NewCredentials()
		return grpc.Creds(plain), []grpc.DialOption{grpc.WithTransportCredentials(plain)}, nil
	}
	if f.authority == "" || f.certificate == "" {
		return nil, nil, errors.New("a server with TLS needs both -ca and -cert")
	}
	roots, err := f.roots()
	if err != nil {
		return nil, nil, err
	}
	own, err := tls.LoadX509KeyPair(f.certificate, f.certificate)
	if err != nil {
		return nil, nil, fmt.Errorf("-cert: %w", err)
	}
	// TLS admits clients without a certificate. WithTLSServerIDs keeps them from Raft's calls.
	both := credentials.NewTLS(&tls.Config{
		Certificates: []tls.Certificate{own}, RootCAs: roots, ClientCAs: roots, ClientAuth: tls.VerifyClientCertIfGiven,
	})
	return grpc.Creds(both), []grpc.DialOption{grpc.WithTransportCredentials(both), raftgrpc.WithTLSServerIDs(nil)}, nil
}

func (f tlsFiles) roots() (*x509.CertPool, error) {
	text, err := os.ReadFile(f.authority)
	if err != nil {
		return nil, fmt.Errorf("-ca: %w", err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("-ca: %s has no certificate", f.authority)
	}
	return roots, nil
}
