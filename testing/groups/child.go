//go:build linux

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"runtime/pprof"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/internal/testkit/child"
	"github.com/hashicorp/raft/internal/testkit/simnet"
	"github.com/hashicorp/raft/internal/vfs"
	"github.com/hashicorp/raft/raftadmin"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/raftnode"
)

// This file implements the child process that runs one host. The parent process calls the child by
// net/rpc over standard input and output.

// childVariable names the environment variable that makes this program run as a host. Its value is
// a childConfig as JSON.
const childVariable = "RAFT_GROUPS_CHILD"

type childConfig struct {
	options
	ID, Dir, Address string
	Hosts            []string
}

// Child holds the methods that the parent calls.
type Child struct {
	childConfig
	host     *raftgroups.Host // nil if options.Separate is set
	network  *simnet.Blackhole
	line     line
	isFull   atomic.Bool
	nodes    []*raftnode.Node
	counters []counter
}

// serveIfChild does nothing in the parent process. In a child process it runs raftctl, or runs a
// host until the parent ends, and then exits.
func serveIfChild() {
	if os.Getenv(raftctlVariable) != "" {
		os.Exit(raftadmin.Main(os.Args[1:]))
	}
	c := new(Child)
	if json.Unmarshal([]byte(os.Getenv(childVariable)), &c.childConfig) != nil {
		return
	}
	if err := c.start(); err != nil {
		log.Fatal(err)
	}
	if err := child.ServeRPC(c); err != nil {
		log.Fatal(err)
	}
	os.Exit(0)
}

type tcp struct {
	net.Listener
	line *line
}

func (t tcp) Accept() (net.Conn, error) {
	conn, err := t.Listener.Accept()
	return slowConn{conn, t.line}, err
}

func (tcp) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	return net.DialTimeout("tcp", string(to), timeout)
}

// opener starts the node of a group.
type opener func(group string, fsm raft.FSM, join ...string) (*raftnode.Node, error)

func (c *Child) start() error {
	listener, err := net.Listen("tcp", c.Address)
	if err != nil {
		return err
	}
	c.network = simnet.NewBlackhole(tcp{listener, &c.line})
	newOpener := c.sharedLog
	if c.Separate {
		newOpener = c.separateLogs
	}
	open, err := newOpener()
	if err != nil {
		return err
	}
	c.nodes, c.counters = make([]*raftnode.Node, c.Groups), make([]counter, c.Groups)
	return forEach(c.Groups, func(g int) (err error) {
		c.nodes[g], err = open(strconv.Itoa(g), &c.counters[g], c.Hosts...)
		return err
	})
}

// sharedLog opens a host whose groups share one log. The groups take snapshots often, so that even
// a run of a few minutes sends snapshots to followers.
func (c *Child) sharedLog() (opener, error) {
	var disk vfs.FS // nil selects the real file system
	if c.MayFill {
		disk = fillableDisk{vfs.OS{FilePerm: 0o600, DirPerm: 0o700}, c.Dir, &c.isFull}
	}
	host, err := private.OpenHost(raftgroups.Config{
		ID: c.ID, Dir: c.Dir, Stream: c.network, Silence: c.Silence, MemoryBudget: c.Budget,
		Tune: func(_ string, conf *raft.Config) { conf.SnapshotThreshold, conf.TrailingLogs = 64, 0 },
	}, disk)
	c.host = host.(*raftgroups.Host)
	return c.host.Open, err
}

// separateLogs gives each group its own log. The groups still share the transport and the
// heartbeats, as they do in a raftgroups.Host. A comparison with sharedLog therefore measures only
// the difference between the logs.
func (c *Child) separateLogs() (opener, error) {
	network := raft.NewNetworkTransport(c.network, 0, c.Silence, nil)
	hosts, err := network.Group("")
	if err != nil {
		return nil, err
	}
	coordinator, err := raft.NewCoordinator(raft.ServerID(c.ID), hosts, c.Silence)
	return func(group string, fsm raft.FSM, join ...string) (*raftnode.Node, error) {
		trans, err := network.Group(group)
		if err != nil {
			return nil, err
		}
		conf := raft.DefaultConfig()
		conf.HeartbeatTimeout, conf.ElectionTimeout, conf.LeaderLeaseTimeout = c.Silence, c.Silence, c.Silence
		conf.Group, conf.Coordinator = group, coordinator
		return raftnode.Open(raftnode.Config{ID: c.ID, Dir: filepath.Join(c.Dir, group), Join: join, Transport: trans, Raft: conf}, fsm)
	}, err
}

// forEach calls do for each number from 0 to n-1, with up to 64 calls running at once. It stops
// when a call fails.
func forEach(n int, do func(int) error) error {
	ctx, fail := context.WithCancelCause(context.Background())
	defer fail(nil)
	var next atomic.Int64
	var workers sync.WaitGroup
	for range 64 {
		workers.Go(func() {
			for i := int(next.Add(1) - 1); i < n && ctx.Err() == nil; i = int(next.Add(1) - 1) {
				if err := do(i); err != nil {
					fail(err)
				}
			}
		})
	}
	workers.Wait()
	return context.Cause(ctx)
}

// counter is a state machine that counts its commands.
type counter struct{ atomic.Int64 }

func (c *counter) Apply(*raft.Log) any { return c.Add(1) }

func (c *counter) Snapshot() (raft.FSMSnapshot, error) {
	n := c.Load()
	return raft.SnapshotFunc(func(w io.Writer) error { _, err := fmt.Fprint(w, n); return err }), nil
}

func (c *counter) Restore(r io.ReadCloser) error {
	defer r.Close()
	var n int64
	_, err := fmt.Fscan(r, &n)
	c.Store(n)
	return err
}

// Operation increments or reads the counter of a group.
type Operation struct {
	Group   int
	Writes  bool
	Timeout time.Duration
	Bytes   int // the size of the command
}

// noEffect is the result of an increment that has certainly not happened.
const noEffect = -1

// Do performs an operation, and returns the counter's value after the operation.
func (c *Child) Do(op Operation, value *int64) error {
	ctx, cancel := context.WithTimeout(context.Background(), op.Timeout)
	defer cancel()
	if !op.Writes {
		_, err := c.nodes[op.Group].ReadIndex(ctx)
		*value = c.counters[op.Group].Load()
		return err
	}
	result, _, err := c.nodes[op.Group].Propose(ctx, make([]byte, op.Bytes))
	if errors.Is(err, raft.ErrNoEffect) {
		result, err = int64(noEffect), nil
	}
	*value, _ = result.(int64)
	return err
}

// Leaders returns the leader of each group, as this host knows it.
func (c *Child) Leaders(_ bool, leaders *[]raft.LeaderInfo) error {
	for _, node := range c.nodes {
		*leaders = append(*leaders, node.Status().Leader)
	}
	return nil
}

const clients = 1000

// Write runs clients that send 256-byte commands to the groups that this host leads, and returns
// the number of writes.
func (c *Child) Write(_ bool, total *int64) error {
	defer c.profile()()
	var done sync.WaitGroup
	end := time.Now().Add(c.Time)
	for client := range clients {
		node, command := c.nodes[client%c.Groups], make([]byte, 256)
		done.Go(func() {
			for node.Apply(command, 0).Error() == nil && time.Now().Before(end) {
				atomic.AddInt64(total, 1)
			}
		})
	}
	done.Wait()
	return nil
}

// Idle waits, and reports the idle process's CPU time, number of file descriptors and memory use.
func (c *Child) Idle(_ bool, report *string) error {
	for range 4 {
		// Release memory now rather than minutes later; several calls are needed, because each one
		// only halves idle stacks.
		debug.FreeOSMemory()
	}
	defer c.profile()()
	var memory runtime.MemStats
	runtime.ReadMemStats(&memory)
	statm, statErr := os.ReadFile("/proc/self/statm")
	var size, resident int
	_, scanErr := fmt.Sscan(string(statm), &size, &resident)
	before := processorTime()
	time.Sleep(c.Time)
	cores := float64(processorTime()-before) / float64(c.Time)
	descriptors, err := os.ReadDir("/proc/self/fd")
	perGroup := func(bytes uint64) float64 { return float64(bytes) / 1024 / float64(c.Groups) }
	*report = fmt.Sprintf("%.3f cores, %d descriptors; a replica has %.1f KiB of heap, %.1f KiB of stacks, %.1f KiB resident",
		cores, len(descriptors)-1, perGroup(memory.HeapAlloc), perGroup(memory.StackInuse), perGroup(uint64(resident*os.Getpagesize())))
	return errors.Join(statErr, scanErr, err)
}

func processorTime() time.Duration {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage) // Getrusage fails only for bad arguments
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

// profile starts profiling if -profile is set and this is the first host. It returns the function
// that stops profiling.
func (c *Child) profile() (end func()) {
	if c.Profile == "" || c.Address != c.Hosts[0] {
		return func() {}
	}
	cpu, cpuErr := os.Create(c.Profile + "cpu")
	heap, heapErr := os.Create(c.Profile + "heap")
	if err := errors.Join(cpuErr, heapErr, pprof.WriteHeapProfile(heap), heap.Close(), pprof.StartCPUProfile(cpu)); err != nil {
		log.Fatal(err)
	}
	return func() {
		pprof.StopCPUProfile()
		cpu.Close()
	}
}
