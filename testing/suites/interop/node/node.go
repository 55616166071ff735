// Package node is the server program of the interop tests: one Raft server, controlled over
// HTTP, whose state machine remembers every command. The same source is built against several
// libraries with the import path github.com/hashicorp/raft, so it uses only the API of v1.6.0.
// [Library] holds the differences.
package node

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/suites/interop/node/control"
)

// Store is a LogStore and a StableStore that share one file.
type Store interface {
	raft.LogStore
	raft.StableStore
}

// Library holds the functions that differ between Raft libraries. Each main package fills it
// in for the library that it is built with.
type Library struct {
	// Open opens the store in the file at path.
	Open func(path string) (Store, error)
	// DisablePreVote sets PreVoteDisabled; nil if the library has no pre-vote.
	DisablePreVote func(*raft.Config)
	// Configure sets any options that are specific to the library being built. It may be nil.
	Configure func(*raft.Config)
	// Propose submits a command on any server, even a follower. It is nil if the library cannot
	// forward commands.
	Propose func(*raft.Raft, context.Context, []byte) (response any, index uint64, err error)
	// NoEffect is the error that marks a call as having had no effect; nil if the library has
	// none.
	NoEffect error
	// ClusterID returns a server's cluster ID; nil if the library has no cluster IDs.
	ClusterID func(*raft.Raft) uint64
	// Guards is nil if the library can neither compare states nor require a version.
	Guards *Guards
}

// node is a running server.
type node struct {
	lib     Library
	id      raft.ServerID
	version uint64
	raft    *raft.Raft
	store   Store
	machine *machine
	network *cuttable // the transport uses this stream layer only if the flag -cuttable is set
}

// Main runs a node according to its flags. The node stops at SIGTERM, or when standard input
// ends, which means that its parent is gone. With -recover, Main only runs RecoverCluster on
// the data directory.
func Main(lib Library) {
	if err := run(lib); err != nil {
		fmt.Fprintln(os.Stderr, "node:", err)
		os.Exit(1)
	}
}

// options holds the values of the command-line flags.
type options struct {
	conf         *raft.Config
	addr, dir    string
	bootstrap    string
	recovery     string
	cuttable     bool
	version      uint64
	isComparable bool
}

func parseFlags(lib Library) options {
	conf := raft.DefaultConfig()
	o := options{conf: conf}
	flag.StringVar((*string)(&conf.LocalID), "id", "", "server ID")
	flag.StringVar(&o.addr, "raft", "", "address of the Raft transport")
	flag.StringVar(&o.dir, "dir", "", "data directory")
	flag.StringVar(&o.bootstrap, "bootstrap", "", "ID=ADDR,... of the first configuration, used if the data directory is empty")
	flag.StringVar(&o.recovery, "recover", "", "peers.json: recover the cluster with this configuration and exit")
	flag.IntVar((*int)(&conf.ProtocolVersion), "protocol", int(conf.ProtocolVersion), "ProtocolVersion")
	flag.BoolVar(&o.cuttable, "cuttable", false, "use a TCP transport that can be cut off from other servers")
	flag.Uint64Var(&o.version, "version", 0, "Version, if the library has that")
	flag.BoolVar(&o.isComparable, "comparable", false, "give the state machine a digest")
	preVote := flag.Bool("prevote", true, "ask for pre-votes, if the library can")
	flag.DurationVar(&conf.HeartbeatTimeout, "heartbeat", 500*time.Millisecond, "HeartbeatTimeout")
	flag.DurationVar(&conf.ElectionTimeout, "election", 500*time.Millisecond, "ElectionTimeout")
	flag.DurationVar(&conf.LeaderLeaseTimeout, "lease", 400*time.Millisecond, "LeaderLeaseTimeout")
	flag.DurationVar(&conf.SnapshotInterval, "snapshot-interval", time.Second, "SnapshotInterval")
	flag.Uint64Var(&conf.SnapshotThreshold, "snapshot-threshold", 256, "SnapshotThreshold")
	flag.Uint64Var(&conf.TrailingLogs, "trailing", 128, "TrailingLogs")
	flag.StringVar(&conf.LogLevel, "log", "DEBUG", "log level")
	flag.Parse()
	if !*preVote && lib.DisablePreVote != nil {
		lib.DisablePreVote(conf)
	}
	if lib.Configure != nil {
		lib.Configure(conf)
	}
	if lib.Guards != nil {
		lib.Guards.SetVersion(conf, o.version)
	}
	conf.ShutdownOnRemove = false
	conf.LogOutput = os.Stderr
	return o
}

func run(lib Library) error {
	o := parseFlags(lib)
	network := new(cuttable)
	d, err := openDisk(o, lib, network)
	if err != nil {
		return err
	}
	if o.recovery != "" {
		return errors.Join(d.recover(o), d.close())
	}
	n, err := start(o, d, lib)
	if err != nil {
		return err
	}
	n.network = network
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	n.machine.forgetRestores()
	if err := json.NewEncoder(os.Stdout).Encode(control.Hello{Control: l.Addr().String()}); err != nil {
		return err
	}
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		os.Exit(0)
	}()
	go func() { fmt.Fprintln(os.Stderr, "node:", http.Serve(l, n.handler())) }()
	term := make(chan os.Signal, 1)
	signal.Notify(term, syscall.SIGTERM)
	<-term
	return errors.Join(n.raft.Shutdown().Error(), d.close())
}

// start starts Raft from the state in the data directory.
func start(o options, d *disk, lib Library) (*node, error) {
	if err := d.bootstrap(o); err != nil {
		return nil, fmt.Errorf("bootstrap: %w", err)
	}
	m := &machine{}
	var fsm raft.FSM = m
	if o.isComparable {
		fsm = comparableMachine{m}
	}
	r, err := raft.NewRaft(o.conf, fsm, d.store, d.store, d.snaps, d.trans)
	if err != nil {
		return nil, fmt.Errorf("raft: %w", err)
	}
	return &node{lib: lib, id: o.conf.LocalID, version: o.version, raft: r, store: d.store, machine: m}, nil
}
