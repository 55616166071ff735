// Package hashi measures a library with the API of hashicorp/raft. The same source is
// built against v1.8.0 and against this repository; what differs between the two is in
// [Library]. Configurations are the default ones, but that no snapshots are taken.
//
// Nodes talk TCP over the loopback interface. They live in one process, or, with
// -processes, in one each: then the program starts itself again for every node but the
// first (remote.go). Long logs and large snapshots are not made by writing to a cluster
// but put into the stores before nodes start (past.go), for both libraries alike.
//
// Files: node.go is a server, cluster.go several; workloads.go, repair.go and
// failover.go are what is measured; store.go has stores and machine.go the FSM.
package hashi

import (
	"fmt"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/bench/compare/hosts"
	"github.com/hashicorp/raft/bench/compare/load"
)

// Library is what a program knows of the library that it is built with.
type Library struct {
	// Stores are stores by the name that -store gives them. Those that every library
	// can have are known here: mem, and raft-wal. A name with +cache is that of a store
	// behind a raft.LogCache.
	Stores map[string]OpenStore

	// Transports are transports by the name that -transport gives them. TCP is known here.
	Transports map[string]OpenTransport

	// Reads are ways for a leader to make sure that it may answer a read, by the name
	// that -method gives them. VerifyLeader is known here.
	Reads map[string]ReadMethod

	// OpenHost starts a server of many groups, for -groups. It is nil if the library has none.
	OpenHost hosts.Open
}

// OpenTransport opens the transport of a server, which listens at its address until it is closed. All servers are in
// this process.
type OpenTransport func(raft.Server, hclog.Logger) (trans raft.Transport, closing func() error, err error)

func openTCP(s raft.Server, logger hclog.Logger) (raft.Transport, func() error, error) {
	trans, err := raft.NewTCPTransportWithLogger(string(s.Address), nil, 3, 10*time.Second, logger)
	if err != nil {
		return nil, nil, err
	}
	return trans, trans.Close, nil
}

// A ReadMethod is a way to read.
type ReadMethod struct {
	Configure func(*raft.Config) // what it needs of every node; nil for nothing
	Read      func(*raft.Raft) error
}

// Main is the program. See [load.Main].
func Main(lib Library) {
	hosts.Serve(lib.OpenHost)
	if load.IsChild() {
		serveRemote(lib)
		return
	}
	workloads := make(map[string]func(load.Flags) (load.Metrics, error))
	for name, workload := range map[string]func(Library, load.Flags) (load.Metrics, error){
		"write":    write,
		"read":     read,
		"idle":     idle,
		"restart":  restart,
		"catchup":  catchup,
		"snapshot": snapshot,
		"failover": failover,
		"kill":     kill,
	} {
		workloads[name] = func(f load.Flags) (load.Metrics, error) {
			switch {
			case f.Groups == 0:
				return workload(lib, f)
			case lib.OpenHost == nil:
				return nil, fmt.Errorf("-groups: %w", load.ErrUnsupported)
			default:
				return hosts.Measure(lib.OpenHost, f)
			}
		}
	}
	load.Main(workloads)
}
