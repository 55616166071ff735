// Package probe asks the members of a cluster whether they still run, so that raftctl recover and
// raftnode.Recover can refuse to create two clusters from the same data.
package probe

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/clusterid"
	"github.com/hashicorp/raft/internal/dial"
	"github.com/hashicorp/raft/internal/stablekeys"
	"github.com/hashicorp/raft/internal/transport"
)

// RecoveryLeap is a threshold for detecting a past recovery from the difference between two terms.
// Every recovery raises the term by more than RecoveryLeap, and elections never add that much.
const RecoveryLeap = 1 << 22

// Advice ends the refusal of a recovery.
const Advice = "A recovery now would create two clusters from the same data. " +
	"If a majority of the servers can run again, start them; otherwise stop the servers that still run"

// Recovery is the planned recovery of the server ID. Its members may be asked concurrently.
type Recovery struct {
	raft.RecoveryPlan
	ID raft.ServerID

	isRemoved atomic.Bool // the cluster works, and has removed the server
}

// Ask returns the sign that a member stands in the way of the recovery, or "" if its answer shows
// none. An error means that the address has given no answer.
func (r *Recovery) Ask(ctx context.Context, trans raft.Transport, s raft.Server) (sign string, err error) {
	status, err := raft.AskStatus(ctx, trans, s.Address)
	if err == nil {
		return r.Judge(&status, s), nil
	}
	if _, forwards := trans.(raft.WithForwarding); !forwards || IsHangUp(err) || errors.Is(err, errors.ErrUnsupported) {
		if err = RequestNoVote(trans, s.Address); err == nil {
			return Runs(s), nil
		}
	}
	return "", err
}

// Judge returns the sign in the status of the server at a member's address. There is none if that
// server has no data, belongs to an unrelated cluster, or works in one that has removed r.ID.
func (r *Recovery) Judge(status *raft.Status, s raft.Server) (sign string) {
	isListed := slices.ContainsFunc(status.Members, func(m raft.Member) bool { return m.ID == r.ID })
	switch {
	case status.LastIndex == 0:
		return ""
	case status.Term >= r.LastTerm+RecoveryLeap:
		return fmt.Sprintf("%s runs at %s, and seems to have been recovered already", status.ID, s.Address)
	case status.Cluster != 0 && r.Cluster != 0 && status.Cluster != r.Cluster:
		return ""
	// A shorter log may end before the server was added. Without a leader, a removal may be undone.
	case !isListed && status.LastIndex >= r.ConfigurationIndex && status.Leader.ID != "":
		r.isRemoved.Store(true)
		return ""
	default:
		return Runs(s)
	}
}

// Separate makes the server forget its cluster's ID if a member has shown that it was removed. The
// recovery would otherwise claim to replace that cluster, whose empty servers would then join the
// recovered one. Call Separate before [raft.RecoverCluster], so that a repetition needs no probe.
func (r *Recovery) Separate(stable raft.StableStore) error {
	if !r.isRemoved.Load() || r.Cluster == 0 {
		return nil
	}
	return stable.Set(stablekeys.Cluster, clusterid.Record{Tag: clusterid.None}.Encode())
}

// Runs returns the sign that a member runs.
func Runs(s raft.Server) string { return fmt.Sprintf("%s runs at %s", s.ID, s.Address) }

// RequestNoVote sends a RequestVote of term 0, which every version answers and which elects nobody.
func RequestNoVote(trans raft.Transport, address raft.ServerAddress) error {
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, Addr: trans.EncodePeer("", trans.LocalAddr())}
	return trans.RequestVote("", address, &raft.RequestVoteRequest{RPCHeader: header, Candidate: header.Addr}, new(raft.RequestVoteResponse))
}

// IsHangUp reports whether a server or a host has closed the connection instead of answering.
func IsHangUp(err error) bool {
	return dial.IsHangUp(err) || errors.Is(err, transport.ErrNoGroups) || errors.Is(err, transport.ErrHungUp)
}

// DialOnly returns a stream that dials connections and never accepts any, so it opens no port.
func DialOnly(dial func(raft.ServerAddress, time.Duration) (net.Conn, error)) raft.StreamLayer {
	return &dialer{dial: dial, closed: make(chan struct{})}
}

type dialer struct {
	dial   func(raft.ServerAddress, time.Duration) (net.Conn, error)
	once   sync.Once
	closed chan struct{}
}

func (c *dialer) Dial(address raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	return c.dial(address, timeout)
}

func (c *dialer) Accept() (net.Conn, error) {
	<-c.closed
	return nil, net.ErrClosed
}

func (c *dialer) Close() error {
	c.once.Do(func() { close(c.closed) })
	return nil
}

func (c *dialer) Addr() net.Addr { return &net.TCPAddr{} }
