package attest

import (
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
)

// This file derives mutual TLS from a secret that the servers share. The secret is the seed of a
// certificate authority's key, with which each holder signs a certificate for itself. Such a
// certificate names no server, since its holder could sign any name. docs/internals/formats.md has
// the derivation, which must never change.
//
// GODEBUG=tlsauth=no256ecc and tlsauth=pq ban Ed25519, and also the P-256 keys of
// docs/guides/certificates.md. A service needs certificates with other keys then: no256ecc allows
// P-384, P-521, RSA and ML-DSA, and pq allows only ML-DSA.

// MakeSecret is the command that prints a new secret.
const MakeSecret = "openssl rand -hex 32"

const authorityName = "raft secret"

// Anyone who reaches a server can test guesses against its certificate at leisure. Only hexadecimal
// digits pass, because a password, a comment or an unexpanded variable would work just as well.
var secretDigits = regexp.MustCompile(`[0-9a-fA-F]{32,}`)

// No error advises a new secret, which would lock a server out of its cluster.
var (
	errMalformed = errors.New("a secret is 32 or more random hexadecimal digits, like the output of " + MakeSecret + ", and the same on all servers")
	errBanned    = errors.New("a secret needs Ed25519, which this process's TLS policy bans: use certificates, or change the GODEBUG setting tlsauth")
)

// wrappings are what files and shells leave around a secret. The last one matches any text.
var wrappings = []struct {
	sign *regexp.Regexp
	name string
}{
	{regexp.MustCompile(`(?m)^\s*#|\s#`), "a comment"},
	{regexp.MustCompile(`=\s*["']`), "a name, as in KEY=, and quotes"},
	{regexp.MustCompile(`=`), "a name, as in KEY=,"},
	{regexp.MustCompile("[\"'`‘’“”]"), "quotes"},
	{regexp.MustCompile(`\\[nr]`), "a backslash in place of a line break"},
	{regexp.MustCompile(`[,;]`), "a comma or a semicolon"},
	{regexp.MustCompile(`\b0[xX]`), "the prefix 0x"},
	{regexp.MustCompile(``), "other characters"},
}

// Secret is what a server derives from one secret. It is immutable.
type Secret struct {
	// Protocol is the application protocol (ALPN) by which a client offers the secret, and a server
	// chooses it.
	Protocol string

	Authority *x509.CertPool

	// Certificate has a key that is as good as the secret. Package fmt does not follow the pointer.
	Certificate *tls.Certificate
}

// Secrets are those that a server has. Two servers connect if they have one in common.
type Secrets []*Secret

// ParseSecrets derives TLS from each word of a text. Its error quotes nothing.
func ParseSecrets(text string) (secrets Secrets, err error) {
	for word := range strings.FieldsSeq(text) {
		// Each of several files that were joined may begin with a byte-order mark.
		if word = strings.Trim(word, "\uFEFF"); word == "" {
			continue
		}
		if secretDigits.FindString(word) != word {
			return nil, explainMalformed(text)
		}
		secret, err := deriveSecret(strings.ToLower(word))
		if err != nil {
			return nil, err
		}
		secrets = append(secrets, secret)
	}
	if len(secrets) == 0 {
		return nil, errMalformed
	}
	// Package tls exports its policy only through such a question.
	hello := tls.ClientHelloInfo{SupportedVersions: []uint16{tls.VersionTLS13}, SignatureSchemes: []tls.SignatureScheme{tls.Ed25519}}
	if hello.SupportsCertificate(secrets[0].Certificate) != nil {
		return nil, errBanned
	}
	return secrets, nil
}

// explainMalformed says what is wrong with a text that is not just secrets.
func explainMalformed(text string) error {
	if strings.Count(text, "\x00") >= 32 {
		return errors.New("the secret has zero bytes, as in UTF-16: save it as UTF-8")
	}
	if !secretDigits.MatchString(text) {
		return errMalformed
	}
	i := 0
	for !wrappings[i].sign.MatchString(text) {
		i++
	}
	return fmt.Errorf("the text has %s beside the secret: leave only the hexadecimal digits, with one secret on each line", wrappings[i].name)
}

// SecretsIn returns the parts of a text that have the form of a secret.
func SecretsIn(text string) []string { return secretDigits.FindAllString(text, -1) }

func deriveSecret(digits string) (*Secret, error) {
	seed, err := hkdf.Key(sha256.New, []byte(digits), nil, "raft authority 1", ed25519.SeedSize)
	if err != nil {
		return nil, err
	}
	key := ed25519.NewKeyFromSeed(seed)
	template := &x509.Certificate{Subject: pkix.Name{CommonName: authorityName}, IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign}
	authority, err := sign(template, template, key, key)
	if err != nil {
		return nil, err
	}
	_, ownKey, err := ed25519.GenerateKey(nil)
	if err != nil {
		return nil, err
	}
	own, err := sign(&x509.Certificate{Subject: pkix.Name{CommonName: "raft server"}}, authority, ownKey, key)
	if err != nil {
		return nil, err
	}
	fingerprint := sha256.Sum256(key.Public().(ed25519.PublicKey))
	s := &Secret{
		Protocol:    fmt.Sprintf("raft-secret-%x", fingerprint[:8]),
		Authority:   x509.NewCertPool(),
		Certificate: &tls.Certificate{Certificate: [][]byte{own.Raw}, PrivateKey: ownKey, Leaf: own},
	}
	s.Authority.AddCert(authority)
	return s, nil
}

// sign returns a certificate for key that is valid whatever a clock shows.
func sign(template, parent *x509.Certificate, key, parentKey ed25519.PrivateKey) (*x509.Certificate, error) {
	template.NotBefore, template.NotAfter = time.Date(1950, 1, 1, 0, 0, 0, 0, time.UTC), time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC)
	der, err := x509.CreateCertificate(rand.Reader, template, parent, key.Public(), parentKey)
	if err != nil {
		return nil, err
	}
	return x509.ParseCertificate(der)
}

// Protocols returns the application protocols that offer the secrets.
func (s Secrets) Protocols() (protocols []string) {
	for _, secret := range s {
		protocols = append(protocols, secret.Protocol)
	}
	return protocols
}

// Find returns the first secret that one of the protocols stands for, or nil.
func (s Secrets) Find(protocols ...string) *Secret {
	for _, secret := range s {
		if slices.Contains(protocols, secret.Protocol) {
			return secret
		}
	}
	return nil
}

// ClaimsSecret reports whether an unverified certificate claims to come from a secret.
func ClaimsSecret(cert *x509.Certificate) bool { return cert.Issuer.CommonName == authorityName }
