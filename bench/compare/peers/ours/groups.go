package main

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"os"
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
	isWatched bool
}

func openHost(spec hosts.Spec) (hosts.Host, error) {
	if spec.Store != "shared" {
		return nil, fmt.Errorf("groups with store %q, instead of shared: %w", spec.Store, load.ErrUnsupported)
	}
	logs := slog.DiscardHandler
	if spec.Watched {
		logs = slog.NewTextHandler(os.Stderr, nil).WithAttrs([]slog.Attr{slog.Int("on", spec.Index)})
	}
	groups, err := raftgroups.Open(raftgroups.Config{
		ID: strconv.Itoa(spec.Index), Dir: spec.Dir, Advertise: spec.Addresses[spec.Index], Listen: spec.Listen,
		Logger: slog.New(logs),
		Tune:   func(_ string, conf *raft.Config) { conf.SnapshotThreshold = math.MaxInt64 },
	})
	return &host{spec.Addresses, groups, make([]*raftnode.Node, spec.Groups), spec.Watched}, err
}

func (h *host) Start(group int, m *load.Machine) (err error) {
	h.nodes[group], err = h.groups.Open(strconv.Itoa(group), hashi.NewFSM(m), h.addresses...)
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
	if h.isWatched {
		_, _, err := h.nodes[group].Propose(context.Background(), command)
		return err
	}
	return h.nodes[group].Apply(command, 0).Error()
}

// Watch implements [hosts.Watcher].
func (h *host) Watch(group int, changed func(string)) {
	leaders := h.nodes[group].WatchLeader(context.Background())
	<-leaders // The first value is the current leader.
	go func() {
		for l := range leaders {
			changed(fmt.Sprintf("the leader is %q in term %d, because %s", l.ID, l.Term, l.Reason))
		}
	}()
}

func (h *host) Flushes() uint64 { return h.groups.Status().Disk.Syncs }

// Close stops the host without waiting for leadership transfers, because the other hosts are
// closing too.
func (h *host) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), time.Millisecond)
	defer cancel()
	return h.groups.Close(ctx)
}
