package raft

import (
	"fmt"
	"time"

	"github.com/hashicorp/raft/internal/attest"
	"github.com/hashicorp/raft/internal/protocol/health"
	"github.com/hashicorp/raft/internal/protocol/phrase"
)

// This file adds to a Status what the transport knows about certificates: the server's own, and
// whether it and its peers trust each other.

// distruster is a transport that tests whether it and a peer would accept each other's
// certificates.
type distruster interface {
	CheckPeerTrust(ServerID, ServerAddress) error
}

// CheckPeerTrust returns an error if this server and the given one rejected each other's
// certificates on the latest new connection. It never waits, and tries another connection in the
// background if the result is older than 30 seconds. Without TLS it returns nil.
func (n *NetworkTransport) CheckPeerTrust(id ServerID, addr ServerAddress) error {
	return n.core.Probes().Distrust(string(id), string(addr))
}

// CheckPeerTrust is like [NetworkTransport.CheckPeerTrust].
func (g *GroupTransport) CheckPeerTrust(id ServerID, addr ServerAddress) error {
	return g.net.CheckPeerTrust(id, addr)
}

func (n *NetworkTransport) checkSecretProtects() error { return n.core.CheckSecretProtects() }
func (g *GroupTransport) checkSecretProtects() error   { return g.net.checkSecretProtects() }

// addCertificate adds the server's certificate to a status, and the problems with it. If new
// connections with a majority of the voters fail, the problem is this server's. Otherwise it is
// that of the peers with which they fail.
func (s *shared) addCertificate(status *Status, patience time.Duration) {
	t, ok := s.trans.(attest.Checker[ServerID, Certificate])
	if !ok {
		return
	}
	if patience > 0 {
		s.distrusted(status) // tells the transport which peers to test
	}
	c := t.CheckCertificate(s.localID, patience)
	status.Certificate = c
	if c == nil {
		return
	}
	add := func(condition health.Conditions, reason string) {
		status.Problems = append(status.Problems, Problem{Server: s.localID, Condition: condition.String(), Error: reason})
	}
	switch peers, isMajority := s.distrusted(status); {
	case c.Error != "":
		add(health.CertificateRefused, c.Error)
	case isMajority:
		add(health.CertificateRefused, peers[0].Error)
	default:
		status.Problems = append(status.Problems, peers...)
	}
	if c.Warning != "" {
		add(health.CertificateExpires, c.Warning)
	}
}

// distrusted returns a Problem for each member with which a new connection fails because of a
// certificate, and whether this server can reach no majority without those members.
func (s *shared) distrusted(status *Status) (peers []Problem, isMajority bool) {
	t, ok := s.trans.(distruster)
	if !ok || status.Role == RoleStopped {
		return nil, false
	}
	voters, lost := 0, 0
	for _, m := range status.Members {
		var err error
		if m.ID != s.localID {
			err = t.CheckPeerTrust(m.ID, m.Address)
		}
		if err != nil {
			reason := fmt.Sprintf("%s and %s %s%v", s.localID, m.ID, phrase.HandshakeFailed, err)
			if phrase.IsOtherSecret(reason) {
				reason = fmt.Sprintf("%s and %s %s", s.localID, m.ID, phrase.NoCommonSecret)
			}
			peers = append(peers, Problem{Server: m.ID, Condition: health.CertificateRefused.String(), Error: reason})
		}
		if m.Voter {
			voters++
			if err != nil {
				lost++
			}
		}
	}
	return peers, lost > 0 && voters-lost < quorumSize(voters)
}
