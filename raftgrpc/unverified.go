package raftgrpc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"path"
	"strings"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/dial"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
)

// This file keeps a transport on one machine unless an option says who may act as a server.

// WithUnverifiedServers lets everyone whom the [grpc.Server] admits act as a server of the cluster,
// and so read and replace all data. Use it only if no client can call the Raft service, as on a
// private port or behind a mesh's or an interceptor's rules. [WithTLSServerIDs] overrides it.
//
// Without either option, [raft.NewRaft] fails unless the addresses of this server and of all members
// are loopback addresses, Unix sockets, or names without a port, as listeners in memory have. A
// server on loopback or a Unix socket then refuses callers from other machines.
func WithUnverifiedServers() grpc.DialOption {
	return option{set: func(s *settings) { s.trustsAll = true }}
}

var errOpen = errors.New("every client of the gRPC server could act as a server of the cluster: " +
	"pass raftgrpc.WithTLSServerIDs, or raftgrpc.WithUnverifiedServers if only servers can call it")

// isConfined reports whether no option allows servers on other machines.
func (s *settings) isConfined() bool { return s.serverIDs == nil && !s.trustsAll }

// checkConfined returns an error if an address is one of the network.
func checkConfined(address string) error {
	scheme, endpoint := splitTarget(raft.ServerAddress(address))
	isInMemory := scheme == "passthrough" && !strings.Contains(endpoint, ":")
	if isInMemory || isOnThisMachine(raft.ServerAddress(address)) {
		return nil
	}
	return fmt.Errorf("raftgrpc: %q is not a loopback address, so %w", address, errOpen)
}

func isOnThisMachine(address raft.ServerAddress) bool {
	scheme, endpoint := splitTarget(address)
	return scheme == "unix" || scheme == "unix-abstract" || dial.IsLoopback(endpoint)
}

func splitTarget(address raft.ServerAddress) (scheme, endpoint string) {
	target, err := url.Parse(targetOf(address))
	if err != nil {
		return "", ""
	}
	return target.Scheme, path.Base(cmp.Or(target.Opaque, target.Path))
}

// admitConfined refuses a caller from the network if the cluster is on this machine, since the gRPC
// server may listen on more than the transport's address. Any other cluster has passed the start
// because a dialer or a wrapper hides its addresses. A refusal would cut off its servers one by one
// during a rollout, so it gets a warning.
func (t *Transport) admitConfined(ctx context.Context) error {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return nil
	}
	if from, isTCP := p.Addr.(*net.TCPAddr); !isTCP || from.IP.IsLoopback() {
		return nil
	}
	if !isOnThisMachine(t.address) {
		t.remote.log(t.logger.Warn, "accepted an unverified request from the network", "peer", p.Addr.String(), "error", errOpen)
		return nil
	}
	t.remote.log(t.logger.Error, "refused an unverified request from the network", "peer", p.Addr.String(), "error", errOpen)
	return status.Error(codes.PermissionDenied, "this server takes requests only from its own machine, or "+errOpen.Error())
}
