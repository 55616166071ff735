package main

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/bench/compare/hashi"
	"github.com/hashicorp/raft/bench/compare/hosts"
	"github.com/hashicorp/raft/bench/compare/load"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/raftnode"
)

// host implements [hosts.Host] with package raftgroups.
type host struct {
	addresses []string
	groups    *raftgroups.Host
	nodes     []*raftnode.Node // Each group has one node.
}

func openHost(spec hosts.Spec) (hosts.Host, error) {
	if spec.Store != "shared" {
		return nil, fmt.Errorf("groups with store %q, instead of shared: %w", spec.Store, load.ErrUnsupported)
	}
	groups, err := raftgroups.Open(raftgroups.Config{
		ID: strconv.Itoa(spec.Index), Dir: spec.Dir, Advertise: spec.Addresses[spec.Index], Listen: spec.Listen,
		Logger: slog.New(slog.DiscardHandler),
		Tune:   func(_ string, conf *raft.Config) { conf.SnapshotThreshold = math.MaxInt64 },
	})
	return &host{spec.Addresses, groups, make([]*raftnode.Node, spec.Groups)}, err
}

func (h *host) Start(group int, m *load.Machine) (err error) {
	h.nodes[group], err = h.groups.Open(strconv.Itoa(group), hashi.NewFSM(m, 0), h.addresses...)
	return err
}

func (h *host) Leader(group int) int {
	address, _ := h.nodes[group].LeaderWithID()
	return slices.Index(h.addresses, string(address))
}

func (h *host) Transfer(group, to int) {
	_ = h.nodes[group].LeadershipTransferToServer(raft.ServerID(strconv.Itoa(to)), raft.ServerAddress(h.addresses[to])).Error()
}

func (h *host) Propose(group int, command []byte) error {
	return h.nodes[group].Apply(command, 0).Error()
}

func (h *host) Flushes() uint64 { return h.groups.Status().Disk.Syncs }

// Close stops the host without waiting for leadership transfers, because the other hosts are
// closing too.
func (h *host) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Millisecond)
	defer cancel()
	return h.groups.Close(ctx)
}
