// Package load tests that a leader stays leader under overload, such as a burst of calls or very
// large entries, and that a blocked metrics sink does not stop it. Its servers talk over TCP in
// real time. The tests have a process of their own, because they install global metrics sinks.
package load

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	metrics "github.com/armon/go-metrics"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
)

var (
	calls    = flag.Int("load.calls", 0, "the number of asynchronous calls in a burst, such as 400000")
	entryMiB = flag.Int("load.mib", 0, "the size in MiB of each of the 20 large entries, such as 64")
)

func TestBurstOfCallsKeepsTheLeader(t *testing.T) {
	if *calls == 0 {
		need.Missing(t, "load", errors.New("this test needs an idle machine; run it with -load.calls"))
	}
	for name, sink := range map[string]metrics.MetricSink{
		"InmemSink": metrics.NewInmemSink(10*time.Second, time.Minute),
		"slow sink": hookedSink(func(name string) {
			// This metric only slows the FSM down, and with it the test.
			if name != "raft.fsm.apply" {
				time.Sleep(100 * time.Microsecond)
			}
		}),
	} {
		t.Run(name, func(t *testing.T) {
			leader := startCluster(t, 3)[0]
			install(t, sink)
			term := leader.CurrentTerm()
			futures := make([]raft.Future, *calls)
			for i := range futures {
				futures[i] = leader.Apply([]byte("command"), 0)
			}
			for _, f := range futures {
				must(t, f.Error())
			}
			checkLeads(t, leader, term)
		})
	}
}

// A sink that blocks on the metrics of calls and entries stops neither the callers nor the leader.
// When the sink resumes, it gets one increment for each call.
func TestCallsAreCountedBehindTheLeader(t *testing.T) {
	const commands = 5000
	leader := startCluster(t, 1)[0]
	var increments, samples atomic.Int64
	resume := make(chan struct{})
	install(t, hookedSink(func(name string) {
		switch name {
		case "raft.apply":
			<-resume
			increments.Add(1)
		case "raft.commitTime":
			<-resume
			samples.Add(1)
		}
	}))
	for range commands {
		leader.Apply(nil, 0)
	}
	must(t, leader.Barrier(0).Error())
	close(resume)
	await(t, "all increments and a sample", func() bool { return increments.Load() >= commands && samples.Load() > 0 })
	leader.Apply(nil, 0)
	must(t, leader.Shutdown().Error())
	if n := increments.Load(); n != commands+1 {
		t.Errorf("the sink has got %d increments for %d calls", n, commands+1)
	}
}

func TestLargeEntriesKeepTheLeader(t *testing.T) {
	if *entryMiB == 0 {
		need.Missing(t, "load", errors.New("this test needs an idle machine; run it with -load.mib"))
	}
	servers := startCluster(t, 3)
	leader, command := servers[0], make([]byte, *entryMiB<<20)
	term := leader.CurrentTerm()
	for range 20 {
		f := leader.Apply(command, 0)
		must(t, f.Error())
		for _, s := range servers { // snapshots keep the logs in memory short
			must(t, s.WaitApplied(t.Context(), f.Index()))
			must(t, s.Snapshot().Error())
		}
	}
	checkLeads(t, leader, term)
}

// wrappedTransport is a service's own transport, as rqlite has one. A node can't know what such a
// transport does with the entries, and so copies them.
type wrappedTransport struct{ *raft.NetworkTransport }

func (w wrappedTransport) AppendEntriesPipeline(id raft.ServerID, target raft.ServerAddress) (raft.AppendPipeline, error) {
	pipe, err := w.NetworkTransport.AppendEntriesPipeline(id, target)
	return struct{ raft.AppendPipeline }{pipe}, err
}

// startCluster starts servers with the default timeouts, and returns them with the leader first.
func startCluster(t *testing.T, size int) (servers []*raft.Raft) {
	var members raft.Configuration
	var transports []raft.Transport
	for i := range size {
		trans, err := raft.NewTCPTransport("127.0.0.1:0", nil, 3, 10*time.Second, io.Discard)
		must(t, err)
		transports = append(transports, wrappedTransport{trans})
		members.Servers = append(members.Servers, raft.Server{ID: raft.ServerID(fmt.Sprint("n", i+1)), Address: trans.LocalAddr()})
	}
	for i, trans := range transports {
		conf, store, snapshots := raft.DefaultConfig(), raft.NewInmemStore(), raft.NewInmemSnapshotStore()
		conf.LocalID, conf.TrailingLogs = members.Servers[i].ID, 1
		conf.Logger = hclog.New(&hclog.LoggerOptions{Name: string(conf.LocalID), Output: t.Output(), Level: hclog.Warn})
		must(t, raft.BootstrapCluster(conf, store, store, snapshots, trans, members))
		r, err := raft.NewRaft(conf, noState{}, store, store, snapshots, trans)
		must(t, err)
		t.Cleanup(func() { must(t, r.Shutdown().Error()) })
		servers = append(servers, r)
	}
	var leader int
	await(t, "a leader", func() bool {
		leader = slices.IndexFunc(servers, func(r *raft.Raft) bool { return r.Barrier(0).Error() == nil })
		return leader >= 0
	})
	servers[0], servers[leader] = servers[leader], servers[0]
	return servers
}

func checkLeads(t *testing.T, leader *raft.Raft, term uint64) {
	t.Helper()
	if err := leader.VerifyLeader().Error(); err != nil || leader.CurrentTerm() != term {
		t.Errorf("the leader of term %d is now in term %d, and VerifyLeader returns %v", term, leader.CurrentTerm(), err)
	}
}

type noState struct{}

func (noState) Apply(*raft.Log) any                 { return nil }
func (noState) Snapshot() (raft.FSMSnapshot, error) { return noState{}, nil }
func (noState) Restore(io.ReadCloser) error         { return nil }
func (noState) Persist(s raft.SnapshotSink) error   { return s.Close() }
func (noState) Release()                            {}

// hookedSink is a metrics sink that calls itself with the name of each metric.
type hookedSink func(name string)

func (h hookedSink) SetGauge(name []string, _ float32)    { h(strings.Join(name, ".")) }
func (h hookedSink) EmitKey(name []string, _ float32)     { h(strings.Join(name, ".")) }
func (h hookedSink) IncrCounter(name []string, _ float32) { h(strings.Join(name, ".")) }
func (h hookedSink) AddSample(name []string, _ float32)   { h(strings.Join(name, ".")) }

func (h hookedSink) SetGaugeWithLabels(name []string, v float32, _ []metrics.Label) {
	h.SetGauge(name, v)
}
func (h hookedSink) IncrCounterWithLabels(name []string, v float32, _ []metrics.Label) {
	h.IncrCounter(name, v)
}
func (h hookedSink) AddSampleWithLabels(name []string, v float32, _ []metrics.Label) {
	h.AddSample(name, v)
}

// install makes sink the global one until the test ends.
func install(t *testing.T, sink metrics.MetricSink) {
	conf := &metrics.Config{FilterDefault: true, TimerGranularity: time.Millisecond}
	_, err := metrics.NewGlobal(conf, sink)
	must(t, err)
	t.Cleanup(func() { _, _ = metrics.NewGlobal(conf, new(metrics.BlackholeSink)) })
}

func await(t *testing.T, what string, holds func() bool) {
	t.Helper()
	for end := time.Now().Add(time.Minute); !holds(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timed out waiting for %s", what)
		}
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
