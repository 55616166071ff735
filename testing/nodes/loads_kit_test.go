package nodes

import (
	"cmp"
	"errors"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/distant"
	"github.com/hashicorp/raft/internal/testkit/simnet"
)

// This file has the clusters, transports and clients for loads_test.go and request_size_test.go.

// A pipeKind says what a transport returns when it is asked for a pipeline.
type pipeKind string

const (
	ownPipe     pipeKind = "own pipeline"
	foreignPipe pipeKind = "foreign pipeline"
	noPipe      pipeKind = "no pipeline"
	failingPipe pipeKind = "pipeline fails to open"
)

// A site describes the network, the disks and the transport of a service.
type site struct {
	pipe     pipeKind
	trip     time.Duration
	flush    time.Duration // 0 for 2 ms
	line     int           // bytes a second; 0 for 1 Gbit/s
	isTunnel bool          // all connections to a server share one queue
	inFlight int           // the leader's MaxRPCsInFlight

	// These limits don't apply to ownPipe.
	maxMessage int           // unless 0, a larger request is refused
	maxEntries int           // unless 0, a request with more entries is refused
	timeout    time.Duration // unless 0, a single call fails if the line needs longer for it
	isSerial   bool          // the single calls to a server take turns
}

// A siteRun is a running cluster of three servers at a site.
type siteRun struct {
	site
	t       *testing.T
	network *simnet.Network
	leader  *raft.Raft

	rate     atomic.Int64 // the line's current bytes a second
	refused  atomic.Int64 // the requests that have exceeded maxMessage or maxEntries
	oversize atomic.Int64 // the requests that have arrived although isOversize holds
	toLose   atomic.Int64 // so many of the next single calls with entries hang for a minute
	toReset  atomic.Int64 // so many of the next single calls with over 64 entries fail at once
}

// run runs a history in virtual time. It also checks that no request is oversize.
func (s site) run(t *testing.T, history func(*testing.T, *siteRun)) {
	s.flush = cmp.Or(s.flush, 2*time.Millisecond)
	distant.Place{RoundTrip: s.trip}.Run(t, func(t *testing.T, network *simnet.Network) {
		r := &siteRun{site: s, t: t, network: network}
		r.setLine(cmp.Or(s.line, 125e6))
		r.leader = r.start("a", r.leaderTransport())
		members := []raft.Server{{ID: "a", Address: "a"}}
		for _, name := range []string{"b", "c"} {
			r.startFollower(name)
			members = append(members, raft.Server{
				ID:      raft.ServerID(name),
				Address: raft.ServerAddress(name),
			})
		}
		r.must(r.leader.BootstrapCluster(raft.Configuration{Servers: members}).Error())
		// The pipelines open, and the leader learns the round trip.
		for range 10 {
			r.must(distant.Write(r.leader))
			time.Sleep(200 * time.Millisecond)
		}
		history(t, r)
		if n := r.oversize.Load(); n > 0 {
			t.Errorf("%d requests have entries after their first MiB", n)
		}
	})
}

func (r *siteRun) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

// setLine sets the bytes a second for all later writes to the network.
func (r *siteRun) setLine(rate int) {
	r.rate.Store(int64(rate))
	if r.isTunnel {
		r.network.SetRate("a", "b", rate)
		r.network.SetRate("a", "c", rate)
	} else {
		r.network.SetConnRate(rate)
	}
}

// droppingFSM keeps no commands, and is never asked for a snapshot.
type droppingFSM struct{ raft.FSM }

func (droppingFSM) Apply(*raft.Log) any { return nil }

func (r *siteRun) start(name string, trans raft.Transport) *raft.Raft {
	conf := raft.DefaultConfig()
	conf.LocalID = raft.ServerID(name)
	conf.Logger = hclog.NewNullLogger()
	conf.SnapshotInterval = time.Hour
	conf.SnapshotThreshold = 1 << 40
	store := &distant.Disk{InmemStore: raft.NewInmemStore()}
	store.Flush.Store(int64(r.flush))
	snapshots := raft.NewInmemSnapshotStore()
	server, err := raft.NewRaft(conf, droppingFSM{}, store, store, snapshots, trans)
	r.must(err)
	r.t.Cleanup(func() { _ = server.Shutdown().Error() })
	return server
}

// startFollower starts a server, and counts the oversize requests that it gets.
func (r *siteRun) startFollower(name string) *raft.Raft {
	trans := tcpAt(r.network.Listen(name), 0)
	requests := make(chan raft.RPC, 1000)
	go func() {
		for {
			select {
			case rpc := <-trans.Consumer():
				req, ok := rpc.Command.(*raft.AppendEntriesRequest)
				if ok && isOversize(req) {
					r.oversize.Add(1)
				}
				requests <- rpc
			case <-r.t.Context().Done():
				return
			}
		}
	}()
	return r.start(name, relayedTransport{trans, requests})
}

// relayedTransport delivers its requests through a channel of the test.
type relayedTransport struct {
	*raft.NetworkTransport
	requests chan raft.RPC
}

func (r relayedTransport) Consumer() <-chan raft.RPC { return r.requests }

// isOversize reports whether a request goes on after 1 MiB. Its last entry may cross that limit,
// because the leader learns the size of a stored entry only by reading it.
func isOversize(req *raft.AppendEntriesRequest) bool {
	if len(req.Entries) == 0 {
		return false
	}
	last := req.Entries[len(req.Entries)-1]
	return commandBytes(req)-len(last.Data) >= 1<<20
}

func commandBytes(req *raft.AppendEntriesRequest) (size int) {
	for _, entry := range req.Entries {
		size += len(entry.Data)
	}
	return size
}

func (r *siteRun) leaderTransport() raft.Transport {
	trans := tcpAt(r.network.Listen("a"), r.inFlight)
	if r.pipe == ownPipe {
		return trans
	}
	turns := map[raft.ServerID]chan bool{}
	for _, id := range []raft.ServerID{"b", "c", "d"} {
		turns[id] = make(chan bool, 1)
	}
	return siteTransport{wrapped{trans, trans}, r, turns}
}

// checkSize refuses a request that exceeds the site's limit, which takes a round trip.
func (r *siteRun) checkSize(req *raft.AppendEntriesRequest) error {
	const entryHeader = 30
	size := commandBytes(req) + entryHeader*len(req.Entries)
	if size <= cmp.Or(r.maxMessage, size) && len(req.Entries) <= cmp.Or(r.maxEntries, len(req.Entries)) {
		return nil
	}
	r.refused.Add(1)
	time.Sleep(r.trip)
	return errors.New("the message is too large")
}

// siteTransport is a service's own transport, with the limits of its site.
type siteTransport struct {
	wrapped
	run   *siteRun
	turns map[raft.ServerID]chan bool
}

func (s siteTransport) AppendEntries(
	id raft.ServerID, to raft.ServerAddress,
	req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) error {
	r := s.run
	if len(req.Entries) > 0 && r.toLose.Add(-1) >= 0 {
		time.Sleep(time.Minute)
		return os.ErrDeadlineExceeded
	}
	if len(req.Entries) > 64 && r.toReset.Add(-1) >= 0 {
		return syscall.ECONNRESET
	}
	if err := r.checkSize(req); err != nil {
		return err
	}
	if r.isSerial {
		s.turns[id] <- true
		defer func() { <-s.turns[id] }()
	}
	needed := time.Duration(commandBytes(req)) * time.Second / time.Duration(r.rate.Load())
	if r.timeout > 0 && needed > r.timeout {
		time.Sleep(r.timeout)
		return os.ErrDeadlineExceeded
	}
	return s.wrapped.AppendEntries(id, to, req, resp)
}

func (s siteTransport) AppendEntriesPipeline(
	id raft.ServerID, to raft.ServerAddress,
) (raft.AppendPipeline, error) {
	switch s.run.pipe {
	case noPipe:
		return nil, raft.ErrPipelineReplicationNotSupported
	case failingPipe:
		return nil, errors.New("streams are not implemented")
	}
	pipe, err := s.wrapped.AppendEntriesPipeline(id, to)
	if err != nil {
		return nil, err
	}
	return sitePipeline{pipe, s.run}, nil
}

// sitePipeline is a service's own pipeline, with its site's limit on messages.
type sitePipeline struct {
	raft.AppendPipeline
	run *siteRun
}

func (p sitePipeline) AppendEntries(
	req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse,
) (raft.AppendFuture, error) {
	if err := p.run.checkSize(req); err != nil {
		return nil, err
	}
	return p.AppendPipeline.AppendEntries(req, resp)
}

// A writeLoad is a number of clients, each of which waits for one command before the next.
type writeLoad struct {
	clients, each, size int
	think               time.Duration // a client's longest pause before a command
}

// loadFigures describes how a writeLoad has fared.
type loadFigures struct {
	rate   float64       // writes a second
	median time.Duration // of a write
	pause  time.Duration // the longest time in which no write was answered
}

// write runs a load. It ends the test if a write fails, or if the load takes five minutes.
func (r *siteRun) write(load writeLoad) (got loadFigures) {
	r.t.Helper()
	giveUp := time.AfterFunc(5*time.Minute, func() { r.leader.Shutdown() })
	defer giveUp.Stop()

	var mu sync.Mutex
	var took []time.Duration
	began := time.Now()
	lastAnswer := began
	record := func(sent time.Time) {
		mu.Lock()
		defer mu.Unlock()
		took = append(took, time.Since(sent))
		got.pause = max(got.pause, time.Since(lastAnswer))
		lastAnswer = time.Now()
	}

	var clients sync.WaitGroup
	command := make([]byte, load.size)
	errs := make([]error, load.clients)
	for i := range load.clients {
		clients.Go(func() {
			for range load.each {
				time.Sleep(rand.N(load.think + 1))
				sent := time.Now()
				errs[i] = r.leader.Apply(command, 0).Error()
				if errs[i] != nil {
					return
				}
				record(sent)
			}
		})
	}
	clients.Wait()
	if err := cmp.Or(errs...); err != nil {
		r.t.Fatalf("after %d writes in %v: %v", len(took), time.Since(began), err)
	}
	slices.Sort(took)
	got.median = took[len(took)/2]
	got.rate = float64(len(took)) / time.Since(began).Seconds()
	r.t.Logf("%.1f writes a second, median %v, longest pause %v", got.rate, got.median, got.pause)
	return got
}

// burst queues n commands at once, and returns how long they take.
func (r *siteRun) burst(n, size int) time.Duration {
	began := time.Now()
	var last raft.Future
	for range n {
		last = r.leader.Apply(make([]byte, size), 0)
	}
	r.must(last.Error())
	return time.Since(began)
}

// addNewcomer returns how long a new server takes to catch up, or a minute.
func (r *siteRun) addNewcomer() time.Duration {
	newcomer := r.startFollower("d")
	last := r.leader.LastIndex()
	began := time.Now()
	r.must(r.leader.AddNonvoter("d", "d", 0, 0).Error())
	for newcomer.AppliedIndex() < last && time.Since(began) < time.Minute {
		time.Sleep(10 * time.Millisecond)
	}
	r.t.Logf("the newcomer has taken %v", time.Since(began))
	return time.Since(began)
}
