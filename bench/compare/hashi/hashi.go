// Package hashi measures a library that has the API of hashicorp/raft. The same source is built
// against hashicorp/raft v1.7.3 and against this repository, and [Library] holds the differences.
// Nodes use the default configuration, except that they take snapshots only with -snapshots
// (snapshots.go).
//
// Nodes communicate by TCP over the loopback interface. By default they all run in one process.
// With -processes, each node has its own process (remote.go).
package hashi

import (
	"cmp"
	"fmt"
	"net"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/bench/compare/hosts"
	"github.com/hashicorp/raft/bench/compare/load"
)

// Library holds the parts of the benchmark program that differ between the Raft libraries under
// test.
type Library struct {
	// Stores maps each value of the flag -store to a store. The values "mem" and "raft-wal" are
	// always available.
	Stores map[string]OpenStore

	// Transports maps values of -transport to transports. Plain TCP and "mem" are always available.
	Transports map[string]OpenTransport

	// Reads maps each value of the flag -method to a kind of linearizable read. The value "verify"
	// is always available.
	Reads map[string]ReadMethod

	// OpenHost starts a server that runs many Raft groups, for the flag -groups. It is nil if the
	// library has no such server.
	OpenHost hosts.Open
}

// OpenTransport opens a transport that listens at the server's address. The returned function
// closes the transport. Transports other than plain TCP and "secret" are used only when all servers
// run in one process.
type OpenTransport func(raft.Server, hclog.Logger) (trans raft.Transport, closing func() error, err error)

// openTCP opens a plain TCP transport, which listens behind the node's relay if there is one.
func (n spec) openTCP(s raft.Server, logger hclog.Logger) (raft.Transport, func() error, error) {
	advertise, err := net.ResolveTCPAddr("tcp", string(s.Address))
	if err != nil {
		return nil, nil, err
	}
	trans, err := raft.NewTCPTransportWithLogger(cmp.Or(n.Listen, string(s.Address)), advertise, 3, 10*time.Second, logger)
	if err != nil {
		return nil, nil, err
	}
	return trans, trans.Close, nil
}

// A ReadMethod is a way for the leader to confirm that it may answer a read.
type ReadMethod struct {
	// Configure changes the configuration of every node. It may be nil.
	Configure func(*raft.Config)

	Read func(*raft.Raft) error
}

// Main is the main function of the benchmark program for the given library. See [load.Main].
func Main(lib Library) {
	hosts.Serve(lib.OpenHost)
	if load.IsChild() {
		serveRemote(lib)
		return
	}
	measure := lib.measure
	load.Main(map[string]func(load.Flags) (load.Metrics, error){"write": measure, "read": measure, "idle": measure, "kill": measure})
}

func (lib Library) measure(f load.Flags) (load.Metrics, error) {
	switch {
	case f.Groups != 0 && lib.OpenHost != nil:
		return hosts.Measure(lib.OpenHost, f)
	case f.Groups != 0, f.Workload == "idle":
		return nil, fmt.Errorf("workload %s with -groups %d: %w", f.Workload, f.Groups, load.ErrUnsupported)
	case f.Workload == "read":
		return read(lib, f)
	case f.Workload == "kill":
		return kill(lib, f)
	default:
		return write(lib, f)
	}
}
