//go:build dragonboat

// Command dragonboat is the benchmark program for dragonboat v4. It runs the workloads of package
// hosts.
//
// With -store tan, each shard has its own log. With -store pebble, dragonboat's default, all shards
// share one store. The timeouts match those of the other benchmark programs: a heartbeat every 100
// ms, and an election after 1 to 2 s. Snapshots, client sessions and the experimental Quiesce are
// off.
//
// dragonboat takes long to build, so the build tag keeps this program out of `go vet ./...`.
package main

import (
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/hashicorp/raft/bench/compare/hosts"
	"github.com/hashicorp/raft/bench/compare/load"
	"github.com/lni/dragonboat/v4"
	"github.com/lni/dragonboat/v4/client"
	"github.com/lni/dragonboat/v4/config"
	"github.com/lni/dragonboat/v4/logger"
	"github.com/lni/dragonboat/v4/plugin/tan"
	"github.com/lni/dragonboat/v4/statemachine"
)

func main() {
	logger.SetLoggerFactory(func(string) logger.ILogger { return silent{} })
	hosts.Serve(open)
	measure := func(f load.Flags) (load.Metrics, error) { return hosts.Measure(open, f) }
	load.Main(map[string]func(load.Flags) (load.Metrics, error){"write": measure, "idle": measure, "kill": measure})
}

// host implements [hosts.Host].
type host struct {
	spec     hosts.Spec
	nodes    *dragonboat.NodeHost
	sessions []*client.Session // Each group has one session.
}

// id converts the number of a group or host, counted from 0, to a dragonboat shard ID or replica
// ID, counted from 1.
func id(n int) uint64 { return uint64(n) + 1 }

func open(spec hosts.Spec) (hosts.Host, error) {
	conf := config.NodeHostConfig{NodeHostDir: spec.Dir, RaftAddress: spec.Addresses[spec.Index], ListenAddress: spec.Listen, RTTMillisecond: 100}
	switch spec.Store {
	case "pebble":
	case "tan":
		conf.Expert.LogDBFactory = tan.Factory
	default:
		return nil, fmt.Errorf("store %q, instead of tan or pebble: %w", spec.Store, load.ErrUnsupported)
	}
	nodes, err := dragonboat.NewNodeHost(conf)
	return &host{spec, nodes, make([]*client.Session, spec.Groups)}, err
}

func (h *host) Start(group int, m *load.Machine) error {
	members := map[uint64]dragonboat.Target{}
	for i, address := range h.spec.Addresses {
		members[id(i)] = address
	}
	h.sessions[group] = h.nodes.GetNoOPSession(id(group))
	create := func(_, _ uint64) statemachine.IStateMachine { return machine{m} }
	return h.nodes.StartReplica(members, false, create, config.Config{
		ShardID: id(group), ReplicaID: id(h.spec.Index), HeartbeatRTT: 1, ElectionRTT: 10, CheckQuorum: true, PreVote: true,
	})
}

func (h *host) Leader(group int) int {
	leader, _, known, err := h.nodes.GetLeaderID(id(group))
	if err != nil || !known {
		return -1
	}
	return int(leader) - 1
}

func (h *host) Transfer(group, to int) { _ = h.nodes.RequestLeaderTransfer(id(group), id(to)) }

// Propose does not use dragonboat's SyncPropose, because that method would need a new context and
// timer for each command.
func (h *host) Propose(group int, command []byte) error {
	request, err := h.nodes.Propose(h.sessions[group], command, time.Minute)
	if err != nil {
		return err
	}
	defer request.Release()
	if result := <-request.AppliedC(); !result.Completed() {
		return fmt.Errorf("shard %d did not apply a command (dropped: %t, timed out: %t)", id(group), result.Dropped(), result.Timeout())
	}
	return nil
}

// Flushes returns 0, because dragonboat does not count its flushes.
func (h *host) Flushes() uint64 { return 0 }

func (h *host) Close() error {
	h.nodes.Close()
	return nil
}

// machine adapts a load.Machine to dragonboat. No workload reads from it or takes a snapshot.
type machine struct{ *load.Machine }

func (m machine) Update(e statemachine.Entry) (statemachine.Result, error) {
	m.Apply(e.Cmd)
	return statemachine.Result{}, nil
}

func (machine) Lookup(any) (any, error) { return nil, errors.ErrUnsupported }

func (machine) SaveSnapshot(io.Writer, statemachine.ISnapshotFileCollection, <-chan struct{}) error {
	return errors.ErrUnsupported
}

func (machine) RecoverFromSnapshot(io.Reader, []statemachine.SnapshotFile, <-chan struct{}) error {
	return errors.ErrUnsupported
}

func (machine) Close() error { return nil }

// silent is a logger that discards dragonboat's messages. The other benchmark programs turn logging
// off too.
type silent struct{}

func (silent) SetLevel(logger.LogLevel)          {}
func (silent) Debugf(string, ...any)             {}
func (silent) Infof(string, ...any)              {}
func (silent) Warningf(string, ...any)           {}
func (silent) Errorf(string, ...any)             {}
func (silent) Panicf(format string, args ...any) { panic(fmt.Sprintf(format, args...)) }
