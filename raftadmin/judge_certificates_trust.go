package raftadmin

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"strings"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/attest"
)

// This file finds out which end of a failed handshake does not trust the other's certificate
// authority. Only the operator knows whether that authority is being introduced or retired, so the
// advice covers both.

// raftctlName is the name for raftctl's own end of a TLS connection, in descriptions and advice.
const raftctlName = "raftctl"

var (
	unknownAuthorityError = x509.UnknownAuthorityError{}.Error()
	unknownCAAlert        = tls.AlertError(48).Error() // unknown_ca in RFC 8446

	// certificateRequiredAlert is certificate_required. A caller withholds its certificate if the
	// other end does not list its authority.
	certificateRequiredAlert = tls.AlertError(116).Error()
)

// adviseAlgorithm returns the advice on a certificate whose signature algorithm is refused,
// according to the text of an error.
func adviseAlgorithm(holder, text string) string {
	return fmt.Sprintf("Issue the certificate of %s again, %s: it or an intermediate certificate has a signature that is refused (%s).",
		holder, attest.SignatureRemedy, attest.RefusedAlgorithm.FindString(text))
}

// isUntrustedAuthorityError reports whether the text of a TLS error says that one end does not
// trust the other's certificate authority.
func isUntrustedAuthorityError(text string) bool { return distrustIn(text) != "" }

// distrustIn returns the part of a TLS error that is about an untrusted authority, or "".
func distrustIn(text string) string {
	if attest.RefusedAlgorithm.MatchString(text) {
		return ""
	}
	for _, reason := range []string{unknownAuthorityError, unknownCAAlert, certificateRequiredAlert} {
		if strings.Contains(text, reason) {
			return reason
		}
	}
	return ""
}

// failedHandshakeWithRaftctl returns the finding on a member whose TLS handshake with raftctl has
// failed with the error text. It keeps only the reason: a distrusted certificate authority, or else
// the innermost cause.
func failedHandshakeWithRaftctl(id raft.ServerID, text string) certificateFinding {
	c := raft.Certificate{Refused: true, Error: "its TLS handshake with " + raftctlName + " fails: " + cmp.Or(distrustIn(text), innermostCause(text))}
	return certificateFinding{Certificate: c, caller: raftctlName, called: string(id)}
}

// adviseUntrustedAuthority says which end of a TLS connection must trust which certificate
// authority, or replace its certificate. c is the finding on the member id, and must be about an
// untrusted authority.
func adviseUntrustedAuthority(id raft.ServerID, c certificateFinding) string {
	if c.caller == "" {
		return fmt.Sprintf("Add the authority of its own certificate to those that %s trusts, or replace the certificate if that authority is retired or foreign: %s.", id, c.Error)
	}
	// distruster is the end that does not trust the certificate of holder. The caller gets an x509
	// error if it is that end itself, and otherwise a TLS alert.
	distruster, holder := c.called, c.caller
	if strings.Contains(c.Error, unknownAuthorityError) {
		distruster, holder = c.caller, c.called
	}
	// The member's certificate is at fault if most members distrust it, or if the member was the
	// caller: a server reports a failed call as its own problem only if it reaches no majority.
	if holder == string(id) && (c.caller == holder || c.isDistrustedByMost) {
		return fmt.Sprintf("Replace the certificate of %s, whose authority %s does not trust. If that is the cluster's new authority, make all servers trust it instead.", id, distruster)
	}
	where := "those that " + distruster + " trusts"
	if distruster == raftctlName {
		where = "your own file of authorities, which -tls names"
	}
	return fmt.Sprintf("%s does not trust the authority of the certificate of %s: add that authority to %s. If it is retired or foreign, give %[2]s another certificate instead.",
		distruster, holder, where)
}
