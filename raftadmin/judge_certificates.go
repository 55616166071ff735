package raftadmin

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/attest"
	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/internal/phrase"
)

// This file checks the servers' TLS certificates. An expired certificate does not break open
// connections, so it causes failures only at a restart. If a certificate will expire soon, the
// report advises the operator but does not lower the cluster's health rating, because nothing
// fails yet.

// certificateFinding is what is known about a server's certificate.
type certificateFinding struct {
	raft.Certificate

	// caller and called are the ends of the failed handshake that Error describes. They are empty
	// if the server has checked its certificate by itself.
	caller, called string

	plain raft.ServerID // the end that runs without TLS, if that is why the handshake fails

	isDistrustedByMost bool // most members do not trust the certificate's authority
	isUnusable         bool // Warning is about a certificate in its files that can't be used
}

// readCertificate interprets the texts with which a server reports on a certificate.
func readCertificate(c raft.Certificate) certificateFinding {
	f := certificateFinding{Certificate: c, isUnusable: strings.Contains(c.Warning, attest.Unusable)}
	f.caller, f.called = phrase.HandshakeEnds(c.Error)
	f.plain = raft.ServerID(phrase.PlainServer(c.Error))
	return f
}

// refusedWith returns the finding with the error of a server's failed handshake.
func (f certificateFinding) refusedWith(text string) certificateFinding {
	f.Error, f.Refused = text, true
	return readCertificate(f.Certificate)
}

// certificateOf returns a server's certificate, or the zero value if none is known.
func certificateOf(s *raft.Status) raft.Certificate {
	if s == nil {
		return raft.Certificate{}
	}
	return orNone(s.Certificate)
}

func orNone(c *raft.Certificate) raft.Certificate {
	if c == nil {
		return raft.Certificate{}
	}
	return *c
}

// certificateAt returns what is known about a member's certificate. A server checks its certificate
// against its own authorities, so a failed handshake of another server, or of raftctl, may say
// more.
func (v *clusterView) certificateAt(m raft.Member, a statusAnswer) certificateFinding {
	c := readCertificate(certificateOf(a.status))
	if c.Error != "" {
		return c
	}
	if own := ownProblem(a.status, health.CertificateRefused); own.Error != "" {
		return c.refusedWith(own.Error)
	}
	if a.status == nil && isReachedByLeader(m.Replication) && attest.IsRefusal(a.err.Error()) {
		c = failedHandshakeWithRaftctl(m.ID, a.err.Error())
	} else if found := v.secretFindingAt(m, a); found.Error != "" {
		c = found
	}
	distrusters := map[raft.ServerID]bool{}
	for _, other := range v.answers {
		if other.status == nil || v.member(other.status.ID) == nil {
			continue
		}
		for _, p := range other.status.Problems {
			if p.Server == m.ID && p.Condition == health.CertificateRefused.String() {
				c = c.refusedWith(p.Error)
				if distrustIn(p.Error) == unknownAuthorityError {
					distrusters[other.status.ID] = true
				}
			}
		}
	}
	if len(distrusters) > len(v.latestStatus.Members)/2 {
		c.isDistrustedByMost, c.Error = true, c.Error+"; most members do not trust its authority"
	}
	return c
}

// checkReconnect returns an error if a bad certificate would keep a member from reconnecting after
// a restart. That is the case if the member's own certificate is bad, if the leader's is bad, or if
// the other voters with good certificates are not a majority.
func checkReconnect(servers []Server, restarted *Server) error {
	if restarted.certificate.Error != "" {
		return fmt.Errorf("%w. %s", cannotReconnect(restarted.ID, restarted.certificate.Certificate), restarted.stepBeforeRestartOf(restarted.ID))
	}
	var refused []Server
	isNeeded, q := false, quorumOf(servers)
	for _, s := range servers {
		if s.certificate.Refused && s.Voter {
			refused, isNeeded = append(refused, s), isNeeded || s.Status != nil && s.Status.Role == raft.RoleLeader
		}
		if s.Voter && s.acknowledgesInTime() && (s.certificate.Refused || s.ID == restarted.ID) {
			q.active--
		}
	}
	if len(refused) == 0 || !isNeeded && q.active >= q.majority {
		return nil
	}
	return fmt.Errorf("%w. %s", cannotReach(restarted.ID, refused[0].ID, refused[0].certificate.Certificate), refused[0].stepBeforeRestartOf(restarted.ID))
}

// stepBeforeRestartOf says what to do about the member s, whose handshakes fail, before the member
// id is restarted.
func (s *Server) stepBeforeRestartOf(id raft.ServerID) string {
	const restartAnyway = "restart it without this check once the others are up to date"
	switch c := s.certificate; {
	case c.plain == id:
		return "Give it the secret or a certificate, and " + restartAnyway
	case c.plain != "":
		return fmt.Sprintf("Give %s the secret or a certificate first", c.plain)
	case !phrase.IsOtherSecret(c.Error):
		return "Correct the certificates or their authorities first"
	case c.caller == raftctlName:
		return fmt.Sprintf("The file of -tls may be outdated: ask with the current one. Only if that is refused too, give %s the current secret, and %s", s.ID, restartAnyway)
	case s.ID == id:
		return "Only a restart changes its secret: correct that, and " + restartAnyway
	default:
		return "Correct the secret first"
	}
}

func cannotReach(id, other raft.ServerID, c raft.Certificate) error {
	return fmt.Errorf("after a restart, %s could not reconnect to %s: %s", id, other, c.Error)
}

func cannotReconnect(id raft.ServerID, c raft.Certificate) error {
	return fmt.Errorf("after a restart, %s could not reconnect: %s", id, c.Error)
}

// hasCertificateError reports whether any server has a certificate that would keep it from
// reconnecting after a restart.
func hasCertificateError(servers []Server) bool {
	return slices.ContainsFunc(servers, func(s Server) bool { return s.certificate.Error != "" })
}

// adviseCertificate returns the advice on one server's certificate, if it needs any.
func adviseCertificate(id raft.ServerID, c certificateFinding) []string {
	switch {
	case c.plain != "":
		return []string{advisePlain(c.plain)}
	case phrase.IsOtherSecret(c.Error):
		return []string{c.adviseSecret(id)}
	case attest.RefusedAlgorithm.MatchString(c.Error):
		return []string{adviseAlgorithm(cmp.Or(c.called, string(id)), c.Error)}
	case isUntrustedAuthorityError(c.Error):
		return []string{adviseUntrustedAuthority(id, c)}
	case c.Error != "":
		return []string{fmt.Sprintf("Replace the certificate of %s before it restarts or loses a connection: %s.", id, c.Error)}
	case c.isUnusable:
		return []string{fmt.Sprintf("Correct the certificate files of %s: %s.", id, c.Warning)}
	case c.Warning != "":
		return []string{fmt.Sprintf("Renew the certificate of %s: %s.", id, c.Warning)}
	default:
		return nil
	}
}

func adviseCertificates(servers []Server) (advice []string) {
	for _, s := range servers {
		advice = appendNew(advice, slices.Concat(adviseCertificate(s.ID, s.certificate), s.adviseHandshakes(servers)))
	}
	return advice
}

// appendNew appends the sentences that the advice does not have yet. Both ends of a failed
// handshake lead to the same one.
func appendNew(advice, sentences []string) []string {
	for _, sentence := range sentences {
		if !slices.Contains(advice, sentence) {
			advice = append(advice, sentence)
		}
	}
	return advice
}

const datesAdvice = "Check the clocks, and replace the certificate if it is out of date: the log messages of its server name the file."

// adviseHandshake returns the advice on a running server whose TLS handshake fails because a
// certificate has expired or is not valid yet.
func adviseHandshake(id raft.ServerID, reason string) string {
	return fmt.Sprintf("%s runs, but %s. %s", id, reason, datesAdvice)
}

// These are the texts of the errors for a certificate that has expired or is not valid yet. Texts
// are compared because an error loses its type when it passes through gRPC or another server. They
// come from the standard library, which may reword them.
var (
	wrongDates   = x509.CertificateInvalidError{Reason: x509.Expired}.Error()
	expiredAlert = tls.AlertError(45).Error() // certificate_expired in RFC 8446
)

// violatedDate matches the detail that may follow wrongDates.
var violatedDate = regexp.MustCompile(`^current time \S+ is (after|before) ([\dTZ:+-]+)`)

// isAboutDates reports whether a handshake error is about a certificate that has expired or is not
// valid yet.
func isAboutDates(text string) bool { return explainDates(text) != "" }

// explainDates rewords a handshake error about a certificate that has expired or is not valid yet.
// It returns "" for any other error.
func explainDates(text string) string {
	if strings.Contains(text, expiredAlert) {
		return "it rejects the caller's certificate as expired"
	}
	_, detail, found := strings.Cut(text, wrongDates)
	if !found {
		return ""
	}
	m := violatedDate.FindStringSubmatch(detail)
	if m == nil {
		return "its certificate has expired or is not valid yet"
	}
	date := m[2]
	if t, err := time.Parse(time.RFC3339, date); err == nil {
		date = attest.Date(t)
	}
	if m[1] == "before" {
		return "its certificate is not valid before " + date
	}
	return "its certificate expired on " + date
}
