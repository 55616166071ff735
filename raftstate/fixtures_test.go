package raftstate

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/private"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/raftstate/internal/servers"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file has the service that most tests use, and the means to run it.

type bank struct {
	N     int64
	Notes []string
	Lists Map[string, []int64]
}

type (
	add    struct{ N int64 }
	note   struct{ Text string }
	fail   struct{ Text string } // The command changes everything, and is rejected.
	divide struct{}              // The command panics while N is 0.
	flawed struct{}              // The command panics while isFlawed is set, except in a dry run.
	cancel struct{ Name string }

	// plan sets a timer for each command that is not zero.
	plan struct {
		Name   string
		Delay  time.Duration
		Add    add
		Note   note
		Fail   fail
		Divide bool
	}
)

var (
	errNoPayee = NewRejection("no-payee", "no such payee")
	isFlawed   atomic.Bool

	bankCommands = Commands{"add": add{}, "note": note{}, "fail": fail{}, "divide": divide{}, "flawed": flawed{}, "cancel": cancel{}, "plan": plan{}}
	bankMachine  = New[bank]("bank", bankCommands)
)

func (c add) Apply(s *bank, _ *Tx) (int64, error) { s.N += c.N; return s.N, nil }

func (c note) Apply(s *bank, _ *Tx) (struct{}, error) {
	s.Notes = append(s.Notes, c.Text)
	return struct{}{}, nil
}

func (c fail) Apply(s *bank, tx *Tx) (int64, error) {
	s.N = -99
	clear(s.Notes)
	s.Lists.Set("x", []int64{1})
	tx.After("x", 0, add{1})
	return 1, fmt.Errorf("%s: %w", c.Text, errNoPayee)
}

func (divide) Apply(s *bank, _ *Tx) (int64, error) { s.N = 100 / s.N; return s.N, nil }

func (flawed) Apply(s *bank, tx *Tx) (int64, error) {
	if s.N++; isFlawed.Load() && tx.Index > 1 { // A dry run on the empty state has the index 1.
		panic("a bug")
	}
	return s.N, nil
}

func (c cancel) Apply(_ *bank, tx *Tx) (struct{}, error) { tx.Cancel(c.Name); return struct{}{}, nil }

func (c plan) Apply(_ *bank, tx *Tx) (struct{}, error) {
	for _, command := range []any{c.Add, c.Note, c.Fail} {
		if !reflect.ValueOf(command).IsZero() {
			tx.After(c.Name, c.Delay, command)
		}
	}
	if c.Divide {
		tx.After(c.Name, c.Delay, divide{})
	}
	return struct{}{}, nil
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func same(t testing.TB, got, want any) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func mentions(t testing.TB, got any, wanted ...string) {
	t.Helper()
	for _, want := range wanted {
		if text := fmt.Sprint(got); !strings.Contains(text, want) {
			t.Errorf("got %q, want a mention of %q", text, want)
		}
	}
}

// matches checks that err matches all errors in yes, and none in no.
func matches(t testing.TB, err error, yes []error, no ...error) {
	t.Helper()
	for _, target := range slices.Concat(yes, no) {
		if got := errors.Is(err, target); got != slices.Contains(yes, target) {
			t.Errorf("errors.Is(%q, %q) is %v", err, target, got)
		}
	}
}

func panicOf(f func()) (value any) {
	defer func() { value = recover() }()
	f()
	return nil
}

// haltOf returns the cause of a response that halts the server, and otherwise nil.
func haltOf(response any) error {
	if h, ok := response.(*private.Halt); ok {
		return h.Cause
	}
	return nil
}

func emptyFSM[S any](m *Machine[S]) *fsm[S] { return newFSM(m, hclog.NewNullLogger()) }

func (c *catalog) entryOf(command any, env envelope) []byte {
	t := c.commandsByType[reflect.TypeOf(command)]
	return c.encodeEntry(t.encodeBody(deepCopyReflected(t.inputCodec, reflect.ValueOf(command))), env)
}

// applyNext applies data at the next index.
func (f *fsm[S]) applyNext(data []byte) any {
	return f.Apply(&raft.Log{Index: f.published.Load().Index + 1, AppendedAt: time.Unix(1e9, 0), Data: data})
}

// call applies a new call.
func (f *fsm[S]) call(command any) any {
	at := f.published.Load().Index
	return f.applyNext(f.machine.entryOf(command, envelope{From: "test", Seq: at, Done: at, At: at}))
}

func (f *fsm[S]) snapshot() string {
	var b strings.Builder
	_ = f.machine.writeSnapshot(&b, f.freeze(), false) // A Builder cannot fail.
	return b.String()
}

func (f *fsm[S]) digest() string {
	_, sum := f.Digest()
	digest, _ := sum(context.Background())
	return fmt.Sprintf("%x", digest)
}

func (f *fsm[S]) restore(snapshot string) error {
	return f.Restore(io.NopCloser(strings.NewReader(snapshot)))
}

// A logBuffer collects log lines from several goroutines.
type logBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (b *logBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *logBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

// A cluster is what a statetest.Cluster is, for the tests inside this package, which cannot import
// that one. It has any size, and more ways to go wrong.
type cluster[S any] struct {
	t        *testing.T
	machine  *Machine[S] // The binary of the next start.
	servers  *servers.Set[Replica[S]]
	network  *rafttest.Network
	replicas []atomic.Pointer[Replica[S]]
	timeout  time.Duration // If it is not 0, it replaces Raft's timeouts at the next start.
	log      logBuffer     // The errors and warnings of all servers.
}

// runCluster runs a test on a cluster that has elected a leader.
func runCluster[S any](t *testing.T, m *Machine[S], size int, test func(*testing.T, *cluster[S])) {
	rafttest.Synctest(t, func(t *testing.T) {
		c := &cluster[S]{t: t, machine: m}
		logger := slog.New(slog.NewTextHandler(&c.log, &slog.HandlerOptions{Level: slog.LevelWarn}))
		c.servers = servers.New(size, logger, func(r *Replica[S]) *raftnode.Node { return r.Node })
		c.network, c.replicas = c.servers.Network, c.servers.Replicas
		defer c.servers.Close()
		for i := range size {
			c.start(i)
		}
		c.read(0)
		test(t, c)
	})
}

func (c *cluster[S]) at(i int) *Replica[S] { return c.servers.At(i) }

func (c *cluster[S]) address(i int) raft.ServerAddress { return c.servers.Address(i) }

func (c *cluster[S]) start(i int) {
	c.t.Helper()
	conf := raft.DefaultConfig()
	conf.TrailingLogs = 5
	if c.timeout > 0 {
		conf.HeartbeatTimeout, conf.ElectionTimeout, conf.LeaderLeaseTimeout = c.timeout, c.timeout, c.timeout
	}
	must(c.t, c.servers.Start(i, func(config raftnode.Config) (*Replica[S], error) {
		config.Raft = conf
		return c.machine.Open(config)
	}))
}

func (c *cluster[S]) kill(i int) { c.servers.Kill(i) }

func (c *cluster[S]) restart(i int) { c.kill(i); c.start(i) }

// context returns a context that ends a call which would otherwise hang.
func (c *cluster[S]) context() context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	c.t.Cleanup(cancel)
	return ctx
}

func (c *cluster[S]) read(i int) S {
	c.t.Helper()
	s, err := c.at(i).Read(c.context())
	must(c.t, err)
	return s
}

// leader returns the leader that server i knows after a read.
func (c *cluster[S]) leader(i int) int {
	c.t.Helper()
	for {
		c.read(i)
		if address, _ := c.at(i).Node.LeaderWithID(); address != "" {
			return c.servers.Index(address)
		}
	}
}

// mustCall calls a command on server i.
func mustCall[S, R any](c *cluster[S], i int, command Command[S, R]) R {
	c.t.Helper()
	result, err := Call(c.context(), c.at(i), command)
	must(c.t, err)
	return result
}

// restore replaces the cluster's state with a snapshot, on server i.
func (c *cluster[S]) restore(i int, snapshot string) error {
	return c.at(i).Node.Restore(&raft.SnapshotMeta{Size: int64(len(snapshot))}, strings.NewReader(snapshot), 0)
}
