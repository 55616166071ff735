package raftadmin

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/attest"
)

// This file judges the servers' certificates. An expiry breaks no open connection, so it shows only at a restart. A
// certificate that will expire soon gets advice but leaves the verdict alone, because some are issued for hours only.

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

// checkReconnect returns an error if certificates would keep the member id from connecting after a restart: its own,
// the leader's, or those of so many voters that the rest is no majority.
func checkReconnect(servers []Server, id raft.ServerID) error {
	var refused []Server
	isNeeded, q := false, quorumOf(servers)
	for _, s := range servers {
		c := certificateOf(s.Status)
		if s.ID == id && c.Error != "" {
			return cannotReconnect(id, c)
		}
		if c.Refused && s.Voter {
			refused, isNeeded = append(refused, s), isNeeded || s.Status.Role == raft.RoleLeader
		}
		if s.Voter && s.active && (c.Refused || s.ID == id) {
			q.active--
		}
	}
	if len(refused) == 0 || !isNeeded && q.active >= q.need {
		return nil
	}
	return cannotReach(id, refused[0].ID, certificateOf(refused[0].Status))
}

func cannotReach(id, other raft.ServerID, c raft.Certificate) error {
	return fmt.Errorf("%s could not connect again to %s, where %s", id, other, c.Error)
}

func cannotReconnect(id raft.ServerID, c raft.Certificate) error {
	return fmt.Errorf("%s could not connect again: %s", id, c.Error)
}

// hasCertificateError reports whether the certificate of any server would fail it at a restart.
func hasCertificateError(servers []Server) bool {
	return slices.ContainsFunc(servers, func(s Server) bool { return certificateOf(s.Status).Error != "" })
}

// adviseCertificate returns the advice on one server's certificate, if it needs any.
func adviseCertificate(id raft.ServerID, c raft.Certificate) []string {
	switch {
	case c.Error != "":
		return []string{fmt.Sprintf("Replace the certificate of %s before it restarts or loses a connection: %s.", id, c.Error)}
	case c.Warning != "":
		return []string{fmt.Sprintf("Renew the certificate of %s: %s.", id, c.Warning)}
	default:
		return nil
	}
}

func adviseCertificates(servers []Server) (advice []string) {
	for _, s := range servers {
		advice = append(advice, adviseCertificate(s.ID, certificateOf(s.Status))...)
	}
	return advice
}

const datesAdvice = "Check the clocks, and replace that certificate: its server's log names the file."

// adviseHandshake returns the advice on a server that runs, but whose handshake fails because of a certificate's dates.
func adviseHandshake(id raft.ServerID, reason string) string {
	return fmt.Sprintf("%s runs, but %s. %s", id, reason, datesAdvice)
}

// datesError matches the error of package x509 for a certificate outside its dates, whose last part has only two times.
// Errors that have passed through gRPC or another server are mere text.
var datesError = regexp.MustCompile(`certificate has expired or is not yet valid: current time \S+ is (after|before) ([\dTZ:+-]+)`)

func isAboutDates(text string) bool { return explainDates(text) != "" }

// explainDates rewords the text of an error about the dates of a certificate in a handshake. It returns "" for any other.
func explainDates(text string) string {
	if strings.Contains(text, "remote error: tls: expired certificate") {
		return "it finds its caller's certificate expired"
	}
	m := datesError.FindStringSubmatch(text)
	if m == nil {
		return ""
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
