package main

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"time"

	"github.com/hashicorp/raft"
)

// This file notices a host name that makes a node listen on a loopback address, although a node of
// -join is on another machine. Debian and Ubuntu resolve a machine's own name to 127.0.1.1.

// lookupTimeout limits the time for which a start waits for all names together.
const lookupTimeout = 2 * time.Second

// lookupFunc has the signature of [net.Resolver.LookupIP].
type lookupFunc func(ctx context.Context, network, host string) ([]net.IP, error)

// checkReachable returns an error if a node of -join can't reach this new node. It only logs a
// warning if this node has state, or if the other node's name does not resolve.
func checkReachable(ctx context.Context, conf *config, store store, lookup lookupFunc, log *slog.Logger) error {
	name, _, _ := net.SplitHostPort(conf.raftAddr)
	if strings.EqualFold(name, "localhost") || net.ParseIP(name) != nil || conf.advertised() != conf.raftAddr {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	own, err := lookup(ctx, "ip4", name) // a listener prefers IPv4
	if err != nil || !own[0].IsLoopback() {
		return nil
	}
	hasState, err := raft.HasExistingState(store, store, raft.NewDiscardSnapshotStore())
	if err != nil {
		return err
	}
	const remedy = "correct the name in /etc/hosts, or use IP addresses"
	for _, other := range conf.join {
		host, _, _ := net.SplitHostPort(other)
		ips, err := lookup(ctx, "ip", host)
		switch {
		case host == "" || err == nil && ips[0].IsLoopback():
		case err != nil || hasState:
			log.Warn("this node's name resolves to a loopback address, which other machines can't reach",
				"name", name, "address", own[0], "other", other, "hint", remedy)
		default:
			return fmt.Errorf("%s resolves to the loopback address %s, at which %s can't reach this node: %s", name, own[0], other, remedy)
		}
	}
	return nil
}
