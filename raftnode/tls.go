package raftnode

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/attest"
	"github.com/hashicorp/raft/internal/vfs"
)

// TLSFiles returns a server's TLS settings, read from two PEM files. The first file holds the
// server's key and its certificate, which has the server's ID as a DNS name. The second file holds
// the certificate of the CA that has signed the certificates of all servers. Both files are read
// again for every new connection, and every few seconds. Replace a file atomically, for example by
// a rename, so that the server never reads a half-written file. Relative paths are resolved
// once, at the first read.
//
// A byte-order mark, an indent and CRLF do no harm. A certificate that can't be used is skipped;
// the server logs its line, and shows it in [raft.Certificate].Warning.
func TLSFiles(certificate, authority string) *raft.TransportTLS {
	var skipped atomic.Pointer[[]string]
	skipped.Store(new([]string))
	paths := sync.OnceValues(func() (string, string) { return vfs.Absolute(certificate), vfs.Absolute(authority) })
	config := func() (*tls.Config, error) {
		certificate, authority := paths()
		own, err := attest.ReadPEM(certificate)
		if err != nil {
			return nil, err
		}
		pair, err := own.KeyPair()
		if err != nil {
			return nil, err
		}
		trusted, err := attest.ReadPEM(authority)
		if err != nil {
			return nil, err
		}
		roots, err := trusted.Pool()
		if err != nil {
			return nil, err
		}
		all := slices.Compact(slices.Concat(own.Skipped, trusted.Skipped))
		skipped.Store(&all)
		return &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: roots}, nil
	}
	return &raft.TransportTLS{
		CertificateFile: certificate, AuthorityFile: authority, Config: config,
		Skipped: func() []string { return slices.Clone(*skipped.Load()) },
	}
}

// checkUsages returns an error unless a certificate is valid for both TLS clients and TLS servers,
// since each Raft server is both. Public authorities often issue certificates for one use only.
func checkUsages(certificate *x509.Certificate) error {
	uses := certificate.ExtKeyUsage
	if len(uses)+len(certificate.UnknownExtKeyUsage) == 0 || slices.Contains(uses, x509.ExtKeyUsageAny) {
		return nil
	}
	for usage, name := range map[x509.ExtKeyUsage]string{x509.ExtKeyUsageServerAuth: "servers (serverAuth)", x509.ExtKeyUsageClientAuth: "clients (clientAuth)"} {
		if !slices.Contains(uses, usage) {
			return fmt.Errorf("the server's certificate is not for %s, but each Raft server is both a TLS client and a TLS server: have a certificate issued with both extended key usages", name)
		}
	}
	return nil
}
