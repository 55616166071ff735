// Package certs creates certificate authorities and certificates for tests and for trying out TLS.
// It does not protect the private keys.
package certs

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"net/url"
	"strings"
	"time"
)

// lifetime is how long each certificate is valid, starting an hour before its creation.
const lifetime = 365 * 24 * time.Hour

// Authority is a certificate authority that issues the TLS certificates of a cluster's servers.
type Authority struct {
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

// NewAuthority returns a new self-signed authority with the given common name.
func NewAuthority(name string) (*Authority, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	template := newTemplate(name)
	template.IsCA, template.BasicConstraintsValid = true, true
	template.KeyUsage = x509.KeyUsageCertSign
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, err
	}
	cert, err := x509.ParseCertificate(der)
	return &Authority{cert, key}, err
}

// Issue creates and signs a TLS certificate for both server and client use. Names that contain
// "://" become its URIs, the others its DNS names.
func (a *Authority) Issue(names ...string) (tls.Certificate, error) {
	return a.IssueUntil(newTemplate("").NotAfter, names...)
}

// IssueUntil is like Issue for a certificate that expires at end, which may be in the past.
func (a *Authority) IssueUntil(end time.Time, names ...string) (tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return tls.Certificate{}, err
	}
	template := newTemplate(strings.Join(names, " "))
	template.NotBefore, template.NotAfter = end.Add(-lifetime), end
	template.KeyUsage = x509.KeyUsageDigitalSignature
	template.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
	for _, name := range names {
		if !strings.Contains(name, "://") {
			template.DNSNames = append(template.DNSNames, name)
			continue
		}
		uri, err := url.Parse(name)
		if err != nil {
			return tls.Certificate{}, err
		}
		template.URIs = append(template.URIs, uri)
	}
	der, err := x509.CreateCertificate(rand.Reader, template, a.cert, key.Public(), a.key)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, err
}

func newTemplate(name string) *x509.Certificate {
	start := time.Now().Add(-time.Hour)
	return &x509.Certificate{
		Subject:   pkix.Name{CommonName: name},
		NotBefore: start,
		NotAfter:  start.Add(lifetime),
	}
}

// Pool returns a certificate pool that trusts the given authorities.
func Pool(authorities ...*Authority) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, a := range authorities {
		pool.AddCert(a.cert)
	}
	return pool
}

// Config returns a TLS configuration that trusts this authority and has a newly issued certificate
// for names.
func (a *Authority) Config(names ...string) (*tls.Config, error) {
	cert, err := a.Issue(names...)
	return &tls.Config{Certificates: []tls.Certificate{cert}, RootCAs: Pool(a)}, err
}

// PEM returns the authority's certificate and key in PEM encoding.
func (a *Authority) PEM() (cert, key []byte, err error) {
	return PEM(tls.Certificate{Certificate: [][]byte{a.cert.Raw}, PrivateKey: a.key})
}

// ParseAuthority loads a certificate authority from its PEM-encoded certificate and key.
func ParseAuthority(cert, key []byte) (*Authority, error) {
	pair, err := tls.X509KeyPair(cert, key)
	if err != nil {
		return nil, err
	}
	signer, ok := pair.PrivateKey.(*ecdsa.PrivateKey)
	if !ok {
		return nil, errors.New("the authority's key is not an ECDSA key: create the authority with NewAuthority")
	}
	return &Authority{pair.Leaf, signer}, nil
}

// PEM returns a certificate and its key in PEM encoding.
func PEM(c tls.Certificate) (cert, key []byte, err error) {
	der, err := x509.MarshalPKCS8PrivateKey(c.PrivateKey)
	return encode("CERTIFICATE", c.Certificate[0]), encode("PRIVATE KEY", der), err
}

func encode(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}
