package attest

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"regexp"
	"slices"
	"time"
)

// This file checks a server's own certificate in the same way as the other servers will check it.

// notice returns how long before a certificate of the chain expires the server starts to warn about
// it. Issuers of short-lived certificates renew them before the last fifth of their lifetime. They
// may change their CA only when a sixth is left, and the certificates follow at their next renewal.
func (c *Certificate) notice(cert *x509.Certificate) time.Duration {
	const longest = 14 * 24 * time.Hour
	lifetime := cert.NotAfter.Sub(cert.NotBefore)
	if cert.Equal(c.presented[0]) {
		return min(longest, lifetime/5)
	}
	return min(longest, lifetime/10)
}

// Files holds the file names of a TLS configuration, for use in error and log messages. Either name
// may be empty.
type Files struct{ Certificate, Authority string }

// Certificate is the certificate that a TLS configuration presents, together with its chain of
// issuers.
type Certificate struct {
	config *tls.Config
	files  Files

	// presented holds the certificates that the server sends in a handshake, its own certificate
	// first.
	presented []*x509.Certificate

	// chain is the chain from the server's certificate to the authority's, as far as it is known.
	chain []*x509.Certificate

	// issuerErr is why the certificate does not verify against the configured CA, ignoring dates.
	issuerErr error

	// signatureErr equals issuerErr if no other CA would help, because of a signature's algorithm.
	signatureErr error
}

// Examine returns the certificate of a configuration, or an error if the configuration presents
// none.
func Examine(config *tls.Config, files Files) (*Certificate, error) {
	presented, err := presentedBy(config)
	if err != nil {
		return nil, err
	}
	c := &Certificate{config: config, files: files, presented: presented, chain: presented[:1]}
	chains, err := c.verify(cmp.Or(config.RootCAs, config.ClientCAs), x509.ExtKeyUsageAny)
	var invalid x509.CertificateInvalidError
	switch {
	case err == nil:
		c.chain = slices.MaxFunc(chains, func(a, b []*x509.Certificate) int {
			// A short-lived leaf is the first to expire in every chain, so the others decide.
			return slices.CompareFunc(inOrderOfExpiry(a), inOrderOfExpiry(b), byExpiry)
		})
	case errors.As(err, &invalid) && invalid.Reason == x509.Expired:
		c.chain = []*x509.Certificate{presented[0], invalid.Cert}
	default:
		c.signatureErr = c.refusedSignature(err)
		c.issuerErr = cmp.Or(c.signatureErr, fmt.Errorf("%s does not come from the authority that this server trusts for its peers: %w", c.name(presented[0]), err))
	}
	return c, nil
}

// RefusedAlgorithm matches the reason for which package x509 refuses a signature's algorithm. That
// package gives it only as an aside in the error for an unknown authority.
var RefusedAlgorithm = regexp.MustCompile(`insecure algorithm [\w-]+|algorithm unimplemented`)

// refusedSignature returns an error if a verification has failed because of a signature's
// algorithm. A chain may also have weak signatures that no peer checks, so only the failure tells.
func (c *Certificate) refusedSignature(failure error) error {
	var unknown x509.UnknownAuthorityError
	reason := RefusedAlgorithm.FindString(failure.Error())
	if reason == "" || !errors.As(failure, &unknown) {
		return nil
	}
	return fmt.Errorf("%s must be issued again, %s: %s", c.name(unknown.Cert), SignatureRemedy, reason)
}

// SignatureRemedy says how to sign a certificate whose signature algorithm was refused.
const SignatureRemedy = "signed with SHA-256 (-sha256 in openssl)"

// CheckSignature returns an error if peers refuse the certificate for a signature's algorithm.
func (c *Certificate) CheckSignature() error { return c.signatureErr }

// presentedBy returns the certificates that a server with this configuration sends in a handshake.
func presentedBy(config *tls.Config) ([]*x509.Certificate, error) {
	if len(config.Certificates) == 0 {
		return presentedInHandshake(config)
	}
	presented, err := x509.ParseCertificates(slices.Concat(config.Certificates[0].Certificate...))
	if err == nil && len(presented) == 0 {
		err = errors.New("tls.Config.Certificates[0] is empty")
	}
	return presented, err
}

// presentedInHandshake finds a server's certificates by a TLS handshake in memory, because only
// package tls can make a valid argument for GetCertificate.
func presentedInHandshake(config *tls.Config) ([]*x509.Certificate, error) {
	near, far := net.Pipe()
	// Examine verifies the certificate.
	client := tls.Client(near, &tls.Config{ServerName: config.ServerName, InsecureSkipVerify: true})
	server := tls.Server(far, &tls.Config{GetCertificate: config.GetCertificate, SessionTicketsDisabled: true})
	served := make(chan error)
	go func() {
		err := server.Handshake()
		far.Close()
		served <- err
	}()
	err := client.Handshake()
	near.Close()
	if err = cmp.Or(<-served, err); err != nil {
		return nil, fmt.Errorf("GetCertificate: %w", err)
	}
	return client.ConnectionState().PeerCertificates, nil
}

func (c *Certificate) verify(roots *x509.CertPool, usage x509.ExtKeyUsage) ([][]*x509.Certificate, error) {
	options := x509.VerifyOptions{Roots: roots, Intermediates: x509.NewCertPool(), KeyUsages: []x509.ExtKeyUsage{usage}, CurrentTime: c.now()}
	for _, intermediate := range c.presented[1:] {
		options.Intermediates.AddCert(intermediate)
	}
	return c.presented[0].Verify(options)
}

func (c *Certificate) now() time.Time {
	if c.config.Time != nil {
		return c.config.Time()
	}
	return time.Now()
}

func byExpiry(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }

func inOrderOfExpiry(chain []*x509.Certificate) []*x509.Certificate {
	return slices.SortedStableFunc(slices.Values(chain), byExpiry)
}

// expiryWarning names the first certificate of the chain that expires soon, or returns "".
func (c *Certificate) expiryWarning() string {
	for _, cert := range inOrderOfExpiry(c.chain) {
		if cert.NotAfter.Sub(c.now()) < c.notice(cert) {
			return c.name(cert) + " expires on " + Date(cert.NotAfter)
		}
	}
	return ""
}

// CheckDates returns an error if a certificate of the chain has expired or is not valid yet. The
// error names the file and the date.
func (c *Certificate) CheckDates() error {
	now := c.now()
	for _, cert := range c.chain {
		switch {
		case now.After(cert.NotAfter):
			return fmt.Errorf("%s expired on %s", c.name(cert), Date(cert.NotAfter))
		case now.Before(cert.NotBefore):
			return fmt.Errorf("%s is not valid before %s, and the clock says %s", c.name(cert), Date(cert.NotBefore), Date(now))
		}
	}
	return nil
}

// Check is like CheckDates, and also fails if the configuration's own authority does not vouch for
// the certificate.
func (c *Certificate) Check() error { return cmp.Or(c.CheckDates(), c.issuerErr) }

// checkBothEnds returns an error unless a peer with the same TLS configuration would accept the
// certificate both as a client certificate and as a server certificate.
func (c *Certificate) checkBothEnds() error {
	if c.issuerErr != nil {
		return c.issuerErr
	}
	_, asServer := c.verify(cmp.Or(c.config.RootCAs, c.config.ClientCAs), x509.ExtKeyUsageServerAuth)
	_, asClient := c.verify(cmp.Or(c.config.ClientCAs, c.config.RootCAs), x509.ExtKeyUsageClientAuth)
	if err := cmp.Or(asServer, asClient); err != nil {
		return fmt.Errorf("%s is not valid for both servers and clients: %w", c.name(c.presented[0]), err)
	}
	return nil
}

// name returns how messages refer to a certificate of the chain, such as "the certificate in
// n1.pem".
func (c *Certificate) name(cert *x509.Certificate) string {
	name, file := "the certificate", c.files.Certificate
	switch i := slices.IndexFunc(c.presented, cert.Equal); {
	case i < 0:
		name, file = "the authority's certificate", c.files.Authority
	case i > 0:
		name = "the issuer's certificate"
	}
	if file == "" {
		return name
	}
	return name + " in " + file
}

// Date formats a date of a certificate.
func Date(t time.Time) string { return t.UTC().Format("2006-01-02 15:04:05 UTC") }
