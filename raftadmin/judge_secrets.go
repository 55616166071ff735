package raftadmin

import (
	"errors"
	"fmt"
	"slices"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/attest"
	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/internal/phrase"
	"github.com/hashicorp/raft/internal/transport"
	"github.com/hashicorp/raft/raftadmin/internal/words"
)

// This file judges servers that have missed the secret, and servers that refuse the handshake of
// whoever asks for their status. Such a server runs, and the fault may be the asker's.

// refusesHandshake reports whether the text of a failed request shows a server that runs, but has
// no TLS in common with the asker. An expired certificate does not count, since its holder is known
// to be at fault.
func refusesHandshake(text string) bool {
	return phrase.IsTLSOnly(text) || attest.IsRefusal(text) && !isAboutDates(text)
}

// refusingVoters returns the IDs of the voters that refuse the handshake, and of which nothing else
// is known.
func refusingVoters(servers []Server) (ids []string) {
	for _, s := range servers {
		if s.Voter && s.Level == Unknown && refusesHandshake(s.Error) {
			ids = append(ids, string(s.ID))
		}
	}
	return ids
}

// mayHideLeader reports whether the servers that answer have no leader, while those that refuse the
// handshake may have one.
func (v *clusterView) mayHideLeader(q quorum) bool {
	return !v.hasLeader() && !q.isLost() && len(refusingVoters(v.servers)) > 0
}

// adviseRefusal returns the advice on a server whose status request has failed with the given text,
// or "" unless it refuses the handshake.
func adviseRefusal(name, text string) string {
	switch {
	case !refusesHandshake(text):
		return ""
	case phrase.IsTLSOnly(text):
		return name + " runs, but requires TLS: ask at its Raft address, and name the file of its secret in -tls, or those of your certificate and of the CA."
	case phrase.IsOtherSecret(text):
		return fmt.Sprintf("%s runs, but does not accept the secret with which it was asked. The file of -tls may be outdated: use the current one. "+
			"Only if that is refused too, give %[1]s the current secret.", name)
	default:
		id := raft.ServerID(name)
		return adviseCertificate(id, failedHandshakeWithRaftctl(id, text))[0]
	}
}

// adviseBeforeFounding returns the advice on the handshakes that fail while no server is a member.
// Those of raftctl come first. A waiting server reports only the one at which it is stuck.
func adviseBeforeFounding(answers []statusAnswer) (advice []string) {
	var reported []string
	for _, a := range answers {
		switch own := ownProblem(a.status, health.Misconfigured).Error; {
		case refusesHandshake(own):
			reported = append(reported, fmt.Sprintf("Give all servers the same secret. %s reports that %s.", a.address, own))
		case a.status != nil:
		case refusesHandshake(a.err.Error()):
			advice = append(advice, adviseRefusal(string(a.address), a.err.Error()))
		case errors.Is(a.err, transport.ErrHungUp):
			advice = append(advice, fmt.Sprintf("%s: %s.", a.address, innermostErrorMessage(a.err)))
		}
	}
	return append(advice, reported...)
}

// adviseSecret returns the advice on a member that has no secret in common with the other end of a
// handshake. If that is raftctl, nothing shows which of the two is outdated.
func (c certificateFinding) adviseSecret(id raft.ServerID) string {
	if c.caller == raftctlName {
		return adviseRefusal(string(id), c.Error)
	}
	return adviseSecret(id)
}

func adviseSecret(id raft.ServerID) string {
	return fmt.Sprintf("Restart %s with the same secret as the other servers.", id)
}

func advisePlain(id raft.ServerID) string {
	return fmt.Sprintf("%s %s, so it can't connect to a server that requires TLS. Restart %[1]s with the same secret as the other servers, "+
		"or with a certificate if they have those.", id, phrase.RunsPlain)
}

// isOpenBesideSecret reports whether a server has a secret, and accepts plaintext too.
func isOpenBesideSecret(s *raft.Status) bool {
	return phrase.IsOpenBesideSecret(ownProblem(s, health.Misconfigured).Error)
}

// requiresSecret reports whether a server's TLS comes from a secret alone, and it accepts no
// plaintext. An asker that has the secret meets no refusal that would show this.
func requiresSecret(s *raft.Status) bool {
	return s != nil && s.Certificate != nil && *s.Certificate == raft.Certificate{} && !isOpenBesideSecret(s)
}

// isHeard reports whether the leader reaches a member, or the member leads.
func (v *clusterView) isHeard(m raft.Member) bool {
	return isReachedByLeader(m.Replication) || m.ID == v.latestStatus.Leader.ID && v.hasLeader()
}

// secretFindingAt returns what the requests for the statuses show about a member's secret.
func (v *clusterView) secretFindingAt(m raft.Member, a statusAnswer) (c certificateFinding) {
	requiresTLS := func(other raft.Member) bool {
		answer := v.statusAnswerOf(other.ID, other.Address)
		refusesPlain := answer.err != nil && phrase.IsTLSOnly(answer.err.Error())
		return (refusesPlain || requiresSecret(answer.status)) && v.isHeard(other)
	}
	var isPlain bool
	switch {
	case a.status != nil:
		isPlain = a.status.Certificate == nil && slices.ContainsFunc(v.latestStatus.Members, requiresTLS)
	case !v.isHeard(m):
	case phrase.IsOtherSecret(a.err.Error()):
		return failedHandshakeWithRaftctl(m.ID, a.err.Error())
	default: // a hang-up may be a gateway's, so it counts only while the cluster is taking a secret
		isPlain = transport.IsHandshakeHangUp(a.err) && slices.ContainsFunc(v.answers, func(a statusAnswer) bool { return isOpenBesideSecret(a.status) })
	}
	if isPlain {
		return c.refusedWith(fmt.Sprintf("it has missed the secret or its certificate: %s %s", m.ID, phrase.RunsPlain))
	}
	return c
}

// adviseHandshakes returns the advice on a member that refuses the handshake, or that lacks the TLS
// of others, unless a finding on its certificate covers that. It lowers no rating, because servers
// lack the secret during the first rolling restart with it.
func (s *Server) adviseHandshakes(all []Server) []string {
	isPlain := s.Status != nil && s.Status.Certificate == nil
	switch {
	case s.certificate.Error != "":
	case refusesHandshake(s.Error):
		return []string{adviseRefusal(string(s.ID), s.Error)}
	case isPlain && slices.ContainsFunc(all, func(other Server) bool { return isOpenBesideSecret(other.Status) }):
		return []string{fmt.Sprintf("%s %s: restart it with the secret and Insecure (AllowPlain), before any server drops Insecure.", s.ID, phrase.RunsPlain)}
	case isPlain && slices.ContainsFunc(all, func(other Server) bool { return phrase.IsTLSOnly(other.Error) }):
		return []string{advisePlain(s.ID)}
	}
	return nil
}

// summarizeRefusals returns the summary of a cluster whose leader may be among the given voters.
func summarizeRefusals(ids []string) string {
	return fmt.Sprintf("%s may be %s, whose TLS handshake fails.", hiddenLeaderText, words.JoinWithOr(ids))
}
