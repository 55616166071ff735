package raftnode

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"slices"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/handwritten"
)

// TLSFiles returns a server's TLS settings, read from two PEM files. certificate holds the server's key and its
// certificate, which has the server's ID as a DNS name. authority holds the certificate of the CA that has
// signed those of all servers. The files are read for every new connection: replace one in a single step, such
// as a rename.
func TLSFiles(certificate, authority string) *raft.TransportTLS {
	return &raft.TransportTLS{Config: func() (*tls.Config, error) {
		pem, err := handwritten.ReadFile(certificate)
		if err != nil {
			return nil, err
		}
		own, err := tls.X509KeyPair(pem, pem)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", certificate, err)
		}
		if pem, err = handwritten.ReadFile(authority); err != nil {
			return nil, err
		}
		roots := x509.NewCertPool()
		if !roots.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("%s: there is no certificate in it", authority)
		}
		return &tls.Config{Certificates: []tls.Certificate{own}, RootCAs: roots}, nil
	}}
}

// checkIssuer returns an error if the server's own certificate fails verification by the cluster's authority,
// so that its peers would reject it.
func checkIssuer(config *tls.Config) error {
	own := config.Certificates[0]
	options := x509.VerifyOptions{Roots: cmp.Or(config.RootCAs, config.ClientCAs), Intermediates: x509.NewCertPool(), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny}}
	for _, der := range own.Certificate[1:] {
		if c, err := x509.ParseCertificate(der); err == nil {
			options.Intermediates.AddCert(c)
		}
	}
	if _, err := own.Leaf.Verify(options); err != nil {
		return fmt.Errorf("the server's certificate does not come from the authority that it shall verify the others by: %w", err)
	}
	return nil
}

// checkUsages returns an error unless a certificate is valid for both TLS clients and TLS servers, since each
// Raft server is both. Public authorities often issue certificates for one use only.
func checkUsages(certificate *x509.Certificate) error {
	uses := certificate.ExtKeyUsage
	if len(uses)+len(certificate.UnknownExtKeyUsage) == 0 || slices.Contains(uses, x509.ExtKeyUsageAny) {
		return nil
	}
	for usage, name := range map[x509.ExtKeyUsage]string{x509.ExtKeyUsageServerAuth: "servers (serverAuth)", x509.ExtKeyUsageClientAuth: "clients (clientAuth)"} {
		if !slices.Contains(uses, usage) {
			return fmt.Errorf("the server's certificate is not for %s, and each server is called by the others and calls them: have one issued with both extended key usages", name)
		}
	}
	return nil
}
