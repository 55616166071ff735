package raftadmin

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/hostcall"
	"github.com/hashicorp/raft/raftadmin/internal/terminal"
	"github.com/hashicorp/raft/raftadmin/internal/words"
)

// An operator may name a server at a forwarded port. From the operator's machine, the addresses in
// that server's configuration may then lead nowhere, or to another cluster with the same IDs. This
// file keeps raftctl's requests with the cluster that the operator has named.

// isBehindTunnel reports whether the operator has named a server of a cluster at whose own address a
// server of another cluster has answered, which the operator has not named.
func isBehindTunnel(cluster raft.ClusterID, all []statusAnswer) bool {
	return slices.ContainsFunc(all, func(named statusAnswer) bool {
		return named.isNamed && named.status != nil && named.status.Cluster == cluster && slices.ContainsFunc(all, func(a statusAnswer) bool {
			return !a.isNamed && a.status != nil && lists(named.status, named.status.ID, a.address) && areOtherClusters(a.status.Cluster, cluster)
		})
	})
}

// addressToCall returns where to send a request to the member that has given an answer. That is the
// address of the answer, unless the same server has also answered at its configured address. The
// operator may have named a load balancer, whose next connection leads to another server.
func (v *clusterView) addressToCall(m raft.Member, answer statusAnswer) raft.ServerAddress {
	isSameServer := func(a statusAnswer) bool {
		s, other := answer.status, a.status
		return other != nil && other.ID == s.ID && hasSameLeader(other, s) && other.Leader.Since.Equal(s.Leader.Since)
	}
	if answer.status == nil || slices.ContainsFunc(v.answers, func(a statusAnswer) bool { return a.address == m.Address && isSameServer(a) }) {
		return m.Address
	}
	return answer.address
}

// operand returns the quoted address for a command that the advice suggests. That is the given
// address of a member, unless the most up-to-date server has answered only through a tunnel.
func (v *clusterView) operand(address raft.ServerAddress) string {
	if m := v.member(v.latestStatus.ID); m != nil {
		if at := v.addressToCall(*m, v.statusAnswerOf(m.ID, m.Address)); at != m.Address {
			address = at
		}
	}
	return words.ShellQuote(address)
}

// addressOfLeaderIn returns where to call the leader that a later status names.
func (r *Report) addressOfLeaderIn(s raft.Status) raft.ServerAddress {
	if known := r.Find(s.Leader.ID); known != nil && known.callAt != known.Address {
		return known.callAt
	}
	return hostcall.AddressOfLeader(s)
}

// adviseForwarding returns the advice on a leader that other servers know, but that does not answer.
func adviseForwarding(leader raft.ServerID, address raft.ServerAddress) string {
	return fmt.Sprintf("If you reach the servers through tunnels, also forward %s, the address of %s, and name that tunnel. "+
		"Or name the URL of a server's admin handler, which with HTTPS needs a name from that server's certificate", address, leader)
}

// adviseOnSilentLeader returns advice if the leader has not answered, although a member follows it,
// or it may be a server that refuses the handshake.
func (r *Report) adviseOnSilentLeader() string {
	onRefusal := func(s *Server) string { return strings.TrimSuffix(adviseRefusal(string(s.ID), s.Error), ".") }
	for _, s := range r.Servers {
		if s.Status == nil {
			continue
		}
		if leader := r.Find(s.Status.Leader.ID); leader != nil && leader.Status == nil {
			return cmp.Or(onRefusal(leader), adviseForwarding(leader.ID, leader.Address))
		}
	}
	if ids := refusingVoters(r.Servers); len(ids) > 0 {
		return onRefusal(r.Find(raft.ServerID(ids[0])))
	}
	return ""
}

// withAdvice adds a line of advice to an error, unless the advice is empty.
func withAdvice(err error, advice string) error {
	if advice == "" {
		return err
	}
	return errors.Join(err, terminal.Errorf("%s.", advice))
}

// areOtherClusters reports whether two cluster IDs are known, and differ.
func areOtherClusters(a, b raft.ClusterID) bool { return a != 0 && b != 0 && a != b }
