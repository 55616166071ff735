package nodes

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file tests nodes with custom transports, stores and state machines. These may do
// everything that hashicorp/raft allows them to do.

// piping is a transport whose pipelines a test can replace. It counts the calls of Consumer.
type piping struct {
	raft.Transport
	open      func(raft.AppendPipeline) (raft.AppendPipeline, error)
	consumers atomic.Int32
}

func (p *piping) Consumer() <-chan raft.RPC {
	p.consumers.Add(1)
	return p.Transport.Consumer()
}

func (p *piping) AppendEntriesPipeline(id raft.ServerID, to raft.ServerAddress) (raft.AppendPipeline, error) {
	pipe, err := p.Transport.AppendEntriesPipeline(id, to)
	if err != nil {
		return nil, err
	}
	return p.open(pipe)
}

type refusingPipe struct{ raft.AppendPipeline }

func (refusingPipe) AppendEntries(*raft.AppendEntriesRequest, *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	return nil, errors.New("the stream was closed by a proxy")
}

// strictPipe is a pipeline that counts how often it is misused. It is a misuse to send a request
// during or after Close, or to call Consumer a second time.
type strictPipe struct {
	raft.AppendPipeline
	faults *atomic.Int32

	mu               sync.Mutex
	sending, closed  bool
	askedForConsumer bool
}

func (p *strictPipe) note(wrong bool) {
	if wrong {
		p.faults.Add(1)
	}
}

func (p *strictPipe) AppendEntries(args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	p.mu.Lock()
	p.note(p.closed)
	p.sending = true
	p.mu.Unlock()
	f, err := p.AppendPipeline.AppendEntries(args, resp)
	time.Sleep(time.Millisecond)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.sending = false
	return f, err
}

func (p *strictPipe) Consumer() <-chan raft.AppendFuture {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.note(p.askedForConsumer)
	p.askedForConsumer = true
	return p.AppendPipeline.Consumer()
}

func (p *strictPipe) Close() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.note(p.sending)
	p.closed = true
	return p.AppendPipeline.Close()
}

func TestNodePipelines(t *testing.T) {
	var faults atomic.Int32
	for _, tt := range []struct {
		name string
		open func(raft.AppendPipeline) (raft.AppendPipeline, error)
	}{
		{"that can't be opened", func(p raft.AppendPipeline) (raft.AppendPipeline, error) {
			return nil, errors.Join(errors.New("pipelining is not implemented"), p.Close())
		}},
		{"that fail", func(p raft.AppendPipeline) (raft.AppendPipeline, error) { return refusingPipe{p}, nil }},
		{"that are strict", func(p raft.AppendPipeline) (raft.AppendPipeline, error) {
			return &strictPipe{AppendPipeline: p, faults: &faults}, nil
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var wires []*piping
			wire := func(trans raft.Transport) raft.Transport {
				wires = append(wires, &piping{Transport: trans, open: tt.open})
				return wires[len(wires)-1]
			}
			bubble(t, options{prepare: func(n *node) { n.wire = wire }}, func(t *testing.T, c *cluster) {
				for range 5 {
					lead := c.leader()
					lead.fill(20)
					c.must(lead.LeadershipTransfer())
				}
				c.converge()
			})
			for _, w := range wires {
				if n := w.consumers.Load(); n != 1 {
					t.Errorf("a transport was asked %d times for its Consumer", n)
				}
			}
		})
	}
	if n := faults.Load(); n > 0 {
		t.Errorf("%d sends during or after Close, or repeated calls of Consumer", n)
	}
}

// scribbling is an FSM that changes the entries that it is given.
type scribbling struct{ raft.FSM }

func (s scribbling) Apply(l *raft.Log) any {
	defer clear(l.Data)
	return s.FSM.Apply(l)
}

// Every server gets a command as it was when Apply was called, even if the caller reuses its
// buffer and the FSM modifies the entry.
func TestNodeCommandsAreCopies(t *testing.T) {
	prepare := func(n *node) { n.user = func(j *journal) raft.FSM { return scribbling{j} } }
	bubble(t, options{prepare: prepare}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		c.isolate(followers[0])
		buf := make([]byte, 0, 100)
		var want []string
		for i := range 100 {
			buf = fmt.Appendf(buf[:0], "command %d", i)
			want = append(want, string(buf))
			c.must(lead.Apply(buf, 0))
		}
		c.heal()
		c.expect(want...)
	})
}

// sealing is a LogStore that modifies entries, as a store that keeps checksums does. If an entry's
// Extensions are empty, the store writes a marker (the seal) into them.
type sealing struct {
	raft.LogStore
	seal []byte
}

func (s *sealing) StoreLog(l *raft.Log) error { return s.StoreLogs([]*raft.Log{l}) }

func (s *sealing) StoreLogs(logs []*raft.Log) error {
	for _, l := range logs {
		if len(l.Extensions) == 0 {
			l.Extensions = s.seal
		}
	}
	return s.LogStore.StoreLogs(logs)
}

// Extensions that the leader's store writes into an entry reach the followers' stores.
func TestNodeStoreWritesIntoEntries(t *testing.T) {
	prepare := func(n *node) { n.logs = &sealing{n.disk, []byte("by " + n.id)} }
	bubble(t, options{prepare: prepare}, func(t *testing.T, c *cluster) {
		lead := c.leader()
		// The followers may get the first of these entries before the store has set its Extensions.
		lead.fill(10)
		last := lead.Apply([]byte("x"), 0)
		c.must(last)
		c.converge()
		for _, n := range c.nodes {
			var l raft.Log
			if err := n.logs.GetLog(last.Index(), &l); err != nil || string(l.Extensions) != "by "+string(lead.id) {
				t.Errorf("%s has the seal %q, error %v", n.id, l.Extensions, err)
			}
		}
	})
}

// The leader's requests for two different members both reach the same follower, which answers them
// all. The leader must count that follower only once towards a majority (R26).
func TestNodeAnswerCountsOnce(t *testing.T) {
	bubble(t, options{size: 5}, func(t *testing.T, c *cluster) {
		lead := c.leader()
		others := c.others(lead)
		for _, n := range others[1:] {
			n.stop()
		}
		stray := c.net.Join(others[1].addr)
		done := make(chan struct{})
		defer close(done)
		go func() {
			for {
				select {
				case rpc := <-stray.Consumer():
					req, ok := rpc.Command.(*raft.AppendEntriesRequest)
					if !ok {
						rpc.Respond(nil, errors.New("not forwarded"))
						continue
					}
					resp := new(raft.AppendEntriesResponse)
					rpc.Respond(resp, stray.AppendEntries(others[0].id, others[0].addr, req, resp))
				case <-done:
					return
				}
			}
		}()
		if f := lead.Apply([]byte("x"), 0); outcome(f) == nil {
			t.Error("a write was acknowledged although only two of five servers have it")
		}
	})
}

// An FSM that refuses a snapshot keeps its previous state, and continues to apply the log from
// there.
func TestNodeRefusedSnapshotLeavesTheLog(t *testing.T) {
	bubble(t, options{config: trailing(0)}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		away := followers[0]
		lead.apply("a")
		c.converge()
		away.fsm.failing.Store(true)
		term, config := lead.CurrentTerm(), c.configuration()
		data := "what this FSM can't read"
		req := &raft.InstallSnapshotRequest{
			ProtocolVersion: 3, ID: []byte(lead.id), Addr: []byte(lead.addr), SnapshotVersion: 1,
			Term: term, Leader: []byte(lead.addr), LastLogIndex: 99, LastLogTerm: term,
			Configuration: raft.EncodeConfiguration(config), ConfigurationIndex: 1, Size: int64(len(data)),
		}
		err := c.net.Join("a stranger").InstallSnapshot(away.id, away.addr, req, new(raft.InstallSnapshotResponse), strings.NewReader(data))
		if err == nil {
			t.Fatal("the FSM has accepted the snapshot")
		}
		away.fsm.failing.Store(false)
		lead.apply("b")
		c.expect("a", "b")
	})
}

// A snapshot sink may leave its ID empty until it is closed.
func TestNodeSnapshotNamedByClose(t *testing.T) {
	prepare := func(n *node) { n.snaps = namedByClose{n.snaps} }
	bubble(t, options{prepare: prepare}, func(t *testing.T, c *cluster) {
		lead := c.leader()
		lead.apply("a")
		if err := lead.restoreTo("x", "y"); err != nil {
			t.Fatal(err)
		}
		c.leader().apply("b")
		c.expect("x", "y", "b")
	})
}

type namedByClose struct{ raft.SnapshotStore }

func (s namedByClose) Create(v raft.SnapshotVersion, index, term uint64, config raft.Configuration, at uint64, trans raft.Transport) (raft.SnapshotSink, error) {
	sink, err := s.SnapshotStore.Create(v, index, term, config, at, trans)
	return &namedByCloseSink{SnapshotSink: sink}, err
}

type namedByCloseSink struct {
	raft.SnapshotSink
	closed bool
}

func (s *namedByCloseSink) Close() error {
	s.closed = true
	return s.SnapshotSink.Close()
}

func (s *namedByCloseSink) ID() string {
	if !s.closed {
		return ""
	}
	return s.SnapshotSink.ID()
}

// threeKeys is a StableStore that accepts only the three keys that hashicorp/raft uses.
type threeKeys struct{ raft.StableStore }

var errUnknownKey = errors.New("unknown key")

func (threeKeys) check(key []byte) error {
	if slices.ContainsFunc([]string{"CurrentTerm", "LastVoteTerm", "LastVoteCand"}, func(k string) bool { return bytes.Equal([]byte(k), key) }) {
		return nil
	}
	return errUnknownKey
}

func (s threeKeys) Set(key, val []byte) error {
	if err := s.check(key); err != nil {
		return err
	}
	return s.StableStore.Set(key, val)
}

func (s threeKeys) Get(key []byte) ([]byte, error) {
	if err := s.check(key); err != nil {
		return nil, err
	}
	return s.StableStore.Get(key)
}

func (s threeKeys) SetUint64(key []byte, val uint64) error {
	if err := s.check(key); err != nil {
		return err
	}
	return s.StableStore.SetUint64(key, val)
}

func (s threeKeys) GetUint64(key []byte) (uint64, error) {
	if err := s.check(key); err != nil {
		return 0, err
	}
	return s.StableStore.GetUint64(key)
}

// A StableStore needs to support only the keys of hashicorp/raft, unless a feature such as
// LeaseReads depends on another key.
func TestStableStoreOfThreeKeys(t *testing.T) {
	conf := raft.DefaultConfig()
	conf.LocalID, conf.LogOutput = "a", io.Discard
	store := raft.NewInmemStore()
	_, trans := raft.NewInmemTransport("addr-a")
	config := raft.Configuration{Servers: []raft.Server{{ID: "a", Address: "addr-a"}}}
	if err := raft.BootstrapCluster(conf, store, threeKeys{store}, raft.NewInmemSnapshotStore(), trans, config); err != nil {
		t.Fatal(err)
	}
	conf.LeaseReads = true
	_, err := raft.NewRaft(conf, &journal{}, store, threeKeys{store}, raft.NewInmemSnapshotStore(), trans)
	if !errors.Is(err, errUnknownKey) {
		t.Errorf("with LeaseReads: %v", err)
	}
	conf.LeaseReads = false
	r, err := raft.NewRaft(conf, &journal{history: &history{commands: map[uint64]string{}}}, store, threeKeys{store}, raft.NewInmemSnapshotStore(), trans)
	if err != nil {
		t.Fatal(err)
	}
	if err := r.Shutdown().Error(); err != nil {
		t.Error(err)
	}
	snaps := raft.NewInmemSnapshotStore()
	if _, err := raft.PlanRecovery(store, threeKeys{store}, snaps, trans); err != nil {
		t.Errorf("planning a recovery: %v", err)
	}
	if err := raft.RecoverCluster(conf, new(rafttest.MockFSM), store, threeKeys{store}, snaps, trans, config); err != nil {
		t.Errorf("recovering: %v", err)
	}
}

var errPebble = errors.New("pebble: not found")

// ownWords is a StableStore whose Get reports a missing key with an error of its own instead of the
// usual "not found". Its GetUint64 is that of the wrapped store.
type ownWords struct{ raft.StableStore }

func (s ownWords) Get(key []byte) ([]byte, error) {
	val, err := s.StableStore.Get(key)
	if err != nil {
		return nil, errPebble
	}
	return val, nil
}

// numbers is a StableStore that decodes every value as a uint64, and panics on a shorter one.
type numbers struct{ raft.StableStore }

func (s numbers) Set(key, val []byte) error {
	_ = binary.BigEndian.Uint64(val)
	return s.StableStore.Set(key, val)
}

// forgetful is a StableStore that silently drops writes to unknown keys.
type forgetful struct{ raft.StableStore }

func (s forgetful) Set(key, val []byte) error {
	if (threeKeys{}).check(key) != nil {
		return nil
	}
	return s.StableStore.Set(key, val)
}

// Any StableStore that works with hashicorp/raft also works with this library.
func TestStableStoresOfOthers(t *testing.T) {
	for _, wrap := range []func(raft.StableStore) raft.StableStore{
		func(s raft.StableStore) raft.StableStore { return ownWords{s} },
		func(s raft.StableStore) raft.StableStore { return numbers{s} },
		func(s raft.StableStore) raft.StableStore { return forgetful{s} },
	} {
		store := raft.NewInmemStore()
		stable := wrap(store)
		t.Run(fmt.Sprintf("%T", stable), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				conf := raft.DefaultConfig()
				conf.LocalID, conf.LogOutput = "a", io.Discard
				snaps := raft.NewInmemSnapshotStore()
				for range 2 {
					_, trans := raft.NewInmemTransport("address-a")
					config := raft.Configuration{Servers: []raft.Server{{ID: "a", Address: "address-a"}}}
					if err := raft.BootstrapCluster(conf, store, stable, snaps, trans, config); err != nil && err != raft.ErrCantBootstrap {
						t.Fatal(err)
					}
					r, err := raft.NewRaft(conf, new(rafttest.MockFSM), store, stable, snaps, trans)
					if err != nil {
						t.Fatal(err)
					}
					<-r.LeaderCh()
					if err := errors.Join(r.Apply([]byte("x"), 0).Error(), r.Shutdown().Error()); err != nil {
						t.Error(err)
					}
				}
				conf.LeaseReads = true
				_, trans := raft.NewInmemTransport("address-a")
				r, err := raft.NewRaft(conf, new(rafttest.MockFSM), store, stable, snaps, trans)
				if _, drops := stable.(forgetful); drops != (err != nil) {
					t.Errorf("with LeaseReads: %v", err)
				}
				if err == nil {
					r.Shutdown()
				}
			})
		})
	}
}

// retiredKey is a StableStore that has not carried one value over to a new encryption key. It
// returns err for that value, or garbage if err is nil.
type retiredKey struct {
	raft.StableStore
	key string
	err error
}

func (s retiredKey) Get(key []byte) ([]byte, error) {
	if string(key) == s.key {
		return []byte("garbage"), s.err
	}
	return s.StableStore.Get(key)
}

func (s retiredKey) GetUint64(key []byte) (uint64, error) {
	if string(key) == s.key {
		return 1 << 63, s.err
	}
	return s.StableStore.GetUint64(key)
}

// digested is a ComparableFSM whose digest is never asked for.
type digested struct{ raft.FSM }

func (digested) Digest() (string, func(context.Context) ([]byte, error)) { return "", nil }

// A call that fails for an unreadable added key names the key, and what its store must do.
func TestUnreadableAddedKeyIsExplained(t *testing.T) {
	errRetired := errors.New("retired")
	conf := raft.DefaultConfig()
	conf.LocalID, conf.LogOutput = "a", io.Discard
	alone := raft.Configuration{Servers: []raft.Server{{ID: "a", Address: "a"}}}
	for _, tt := range []struct {
		call, key string
		err       error
	}{
		{"NewRaft", "LastVoteID", errRetired},
		{"NewRaft", "LeasePromise", errRetired},
		{"NewRaft", "LeasePromise", nil},
		{"NewRaft", "UnrestoredSnapshot", errRetired},
		{"NewRaft", "Admission", errRetired},
		{"NewRaft", "Admission", nil},
		{"NewRaft", "Cluster", syscall.EIO}, // any other error counts as a refusal of these keys
		{"NewRaft", "RequiredVersion", syscall.EIO},
		{"NewRaft", "RequiredVersion", nil},
		{"NewRaft", "Diverged", syscall.EIO},
		{"NewRaft", "Diverged", nil},
		{"JoinCluster", "Admission", errRetired},
		{"RecoverCluster", "Admission", errRetired},
		{"RecoverCluster without an FSM", "UnrestoredSnapshot", errRetired},
	} {
		store, snaps := raft.NewInmemStore(), raft.NewInmemSnapshotStore()
		_, trans := raft.NewInmemTransport("a")
		err := errors.Join(raft.BootstrapCluster(conf, store, store, snaps, trans, alone),
			store.SetUint64([]byte("LastVoteTerm"), 1), store.Set([]byte("LastVoteCand"), []byte("a")))
		if err != nil {
			t.Fatal(err)
		}
		switch stable := (retiredKey{store, tt.key, tt.err}); tt.call {
		case "NewRaft":
			var r *raft.Raft
			if r, err = raft.NewRaft(conf, digested{new(raft.MockFSM)}, store, stable, snaps, trans); err == nil {
				_ = r.Shutdown().Error()
			}
		case "JoinCluster":
			err = raft.JoinCluster(conf, store, stable, snaps, trans, []raft.ServerAddress{"a"})
		case "RecoverCluster":
			err = raft.RecoverCluster(conf, new(raft.MockFSM), store, stable, snaps, trans, alone)
		default:
			err = raft.RecoverCluster(conf, nil, store, stable, snaps, trans, alone)
		}
		text := fmt.Sprint(err)
		if !strings.Contains(text, "the key "+tt.key) || !strings.Contains(text, "copies or re-encrypts") || tt.err != nil && !errors.Is(err, tt.err) {
			t.Errorf("%s, if %s gives the error %v: %v", tt.call, tt.key, tt.err, err)
		}
	}
}

// echoing is a transport that answers with the header of the request.
type echoing struct{ headerless }

func (e echoing) AppendEntries(id raft.ServerID, to raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	err := e.Transport.AppendEntries(id, to, args, resp)
	resp.RPCHeader = args.RPCHeader
	return err
}

func (e echoing) RequestVote(id raft.ServerID, to raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	err := e.Transport.RequestVote(id, to, args, resp)
	resp.RPCHeader = args.RPCHeader
	return err
}

// hasty is a pipeline that sends each request separately, so that the answers come in any order.
type hasty struct {
	trans   raft.Transport
	id      raft.ServerID
	to      raft.ServerAddress
	answers chan raft.AppendFuture
	closed  chan struct{}
	sent    int
}

type hastyFuture struct {
	args  *raft.AppendEntriesRequest
	resp  *raft.AppendEntriesResponse
	start time.Time
	err   error
}

func (f *hastyFuture) Error() error                          { return f.err }
func (f *hastyFuture) Start() time.Time                      { return f.start }
func (f *hastyFuture) Request() *raft.AppendEntriesRequest   { return f.args }
func (f *hastyFuture) Response() *raft.AppendEntriesResponse { return f.resp }

func (h *hasty) AppendEntries(args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	f := &hastyFuture{args: args, resp: resp, start: time.Now()}
	h.sent++
	delay := time.Duration(h.sent*7%5) * time.Millisecond
	go func() {
		time.Sleep(delay)
		f.err = h.trans.AppendEntries(h.id, h.to, args, resp)
		select {
		case h.answers <- f:
		case <-h.closed:
		}
	}()
	return f, nil
}

func (h *hasty) Consumer() <-chan raft.AppendFuture { return h.answers }
func (h *hasty) Close() error                       { close(h.closed); return nil }

// Replication is correct even if a pipeline answers out of order. While one follower is down,
// the other has every entry that the leader has committed.
func TestNodePipelineWithoutOrder(t *testing.T) {
	prepare := func(n *node) {
		n.wire = func(trans raft.Transport) raft.Transport {
			p := &piping{Transport: trans}
			p.open = func(pipe raft.AppendPipeline) (raft.AppendPipeline, error) { return pipe, nil }
			return disorderly{p}
		}
	}
	bubble(t, options{prepare: prepare, latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		for range 5 {
			lead := c.leader()
			others := c.others(lead)
			others[0].stop()
			var writes sync.WaitGroup
			for i := range 100 {
				writes.Go(func() {
					time.Sleep(time.Duration(i) * 100 * time.Microsecond)
					c.must(lead.Apply(fmt.Append(nil, "write ", i), 0))
				})
			}
			writes.Wait()
			if acknowledged, stored := lead.CommitIndex(), others[1].LastIndex(); stored < acknowledged {
				t.Fatalf("%d is committed, and the only other server has %d", acknowledged, stored)
			}
			others[0].start()
			c.converge()
		}
		for _, s := range c.leader().GetConfiguration().Configuration().Servers {
			if s.Suffrage != raft.Voter {
				t.Errorf("%+v", s)
			}
		}
	})
}

// disorderly is a transport whose pipelines answer out of order.
type disorderly struct{ *piping }

func (d disorderly) AppendEntriesPipeline(id raft.ServerID, to raft.ServerAddress) (raft.AppendPipeline, error) {
	return &hasty{trans: d.Transport, id: id, to: to, answers: make(chan raft.AppendFuture, 100), closed: make(chan struct{})}, nil
}

// headerless is a transport that drops the RPCHeader of responses, as some gRPC transports do.
type headerless struct{ raft.Transport }

func (h headerless) AppendEntries(id raft.ServerID, to raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	err := h.Transport.AppendEntries(id, to, args, resp)
	resp.RPCHeader = raft.RPCHeader{}
	return err
}

func (h headerless) RequestVote(id raft.ServerID, to raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	err := h.Transport.RequestVote(id, to, args, resp)
	resp.RPCHeader = raft.RPCHeader{}
	return err
}

func (headerless) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

// Replication works even if an answer does not carry the expected server ID (R26). That can happen
// for two reasons. Some transports drop the answer's header, or copy it from the request. Also, a
// server that was upgraded from protocol version 2, where IDs are addresses, may use its new ID
// before the configuration lists that ID.
func TestNodeAnswersWithOtherIDs(t *testing.T) {
	t.Run("none", func(t *testing.T) {
		prepare := func(n *node) { n.wire = func(trans raft.Transport) raft.Transport { return headerless{trans} } }
		bubble(t, options{prepare: prepare}, func(t *testing.T, c *cluster) {
			c.leader().fill(10)
			c.converge()
		})
	})
	t.Run("the leader's own", func(t *testing.T) {
		prepare := func(n *node) {
			n.wire = func(trans raft.Transport) raft.Transport { return echoing{headerless{trans}} }
		}
		bubble(t, options{prepare: prepare}, func(t *testing.T, c *cluster) {
			c.leader().fill(10)
			c.converge()
		})
	})
	t.Run("a new one", func(t *testing.T) {
		bubble(t, options{prepare: byAddress(2)}, func(t *testing.T, c *cluster) {
			lead := c.leader()
			followers := c.others(lead)
			renamed := followers[0]
			renamed.stop()
			renamed.conf.ProtocolVersion, renamed.conf.LocalID = 3, "new"
			renamed.start()
			followers[1].stop() // the commit now needs the renamed server
			lead.fill(10)
			c.converge(lead, renamed)
		})
	})
}

// endingPipe is a pipeline whose Consumer channel the test can close.
type endingPipe struct {
	raft.AppendPipeline
	answers chan raft.AppendFuture
}

func (p endingPipe) Consumer() <-chan raft.AppendFuture { return p.answers }

// When a pipeline closes its Consumer channel, the leader falls back to single calls and later
// opens a new pipeline.
func TestNodePipelineThatEnds(t *testing.T) {
	var ended atomic.Bool
	wire := func(trans raft.Transport) raft.Transport {
		return &piping{Transport: trans, open: func(p raft.AppendPipeline) (raft.AppendPipeline, error) {
			if ended.Swap(true) {
				return p, nil
			}
			e := endingPipe{p, make(chan raft.AppendFuture)}
			close(e.answers)
			return e, nil
		}}
	}
	bubble(t, options{prepare: func(n *node) { n.wire = wire }}, func(t *testing.T, c *cluster) {
		c.leader().fill(20)
		c.converge()
	})
}

// The following tests cover nodes whose stores, transports or FSMs misbehave or lose data.

// These types return nil without an error, a common mistake in a first implementation.
type (
	forgetfulFSM      struct{ *journal }
	forgetfulSinks    struct{ raft.SnapshotStore }
	forgetfulReaders  struct{ raft.SnapshotStore }
	forgetfulMetadata struct{ raft.SnapshotStore }
)

func (forgetfulFSM) Snapshot() (raft.FSMSnapshot, error) { return nil, nil }

func (forgetfulSinks) Create(raft.SnapshotVersion, uint64, uint64, raft.Configuration, uint64, raft.Transport) (raft.SnapshotSink, error) {
	return nil, nil
}

func (forgetfulReaders) Open(string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	return new(raft.SnapshotMeta), nil, nil
}

func (forgetfulMetadata) Open(string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	return nil, io.NopCloser(strings.NewReader("")), nil
}

// If a store or FSM returns nil without an error, the node reports an error that names the
// method, and keeps running.
func TestNodePartsThatReturnNothing(t *testing.T) {
	store := func(wrap func(raft.SnapshotStore) raft.SnapshotStore) func(*node) {
		return func(n *node) { n.snaps = wrap(n.snaps) }
	}
	for call, prepare := range map[string]func(*node){
		"FSM.Snapshot":         func(n *node) { n.user = func(j *journal) raft.FSM { return forgetfulFSM{j} } },
		"SnapshotStore.Create": store(func(s raft.SnapshotStore) raft.SnapshotStore { return forgetfulSinks{s} }),
		"SnapshotStore.Open":   store(func(s raft.SnapshotStore) raft.SnapshotStore { return forgetfulReaders{s} }),
		"SnapshotStore.Open ":  store(func(s raft.SnapshotStore) raft.SnapshotStore { return forgetfulMetadata{s} }),
	} {
		t.Run(call, func(t *testing.T) {
			bubble(t, options{size: 1, config: rarely, prepare: prepare}, func(t *testing.T, c *cluster) {
				n := c.leader()
				n.apply("a")
				f := n.Snapshot()
				err := outcome(f)
				if err == nil {
					_, _, err = f.Open()
				}
				if err == nil || !strings.Contains(err.Error(), strings.TrimSpace(call)+" returned nil") {
					t.Error(err)
				}
				n.apply("b")
			})
		})
	}
}

// If a running leader's snapshots are deleted from its disk, the leader takes a new snapshot
// as soon as a follower needs one.
func TestNodeSnapshotsWereRemoved(t *testing.T) {
	base := t.TempDir()
	prepare := func(n *node) {
		snaps, err := raft.NewFileSnapshotStoreWithLogger(filepath.Join(base, string(n.id)), 1, hclog.NewNullLogger())
		if err != nil {
			t.Fatal(err)
		}
		n.snaps = snaps
	}
	bubble(t, options{config: trailing(0), prepare: prepare}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		away := followers[0]
		c.lag(lead, away)
		if err := os.RemoveAll(filepath.Join(base, string(lead.id))); err != nil {
			t.Fatal(err)
		}
		start := time.Now()
		away.start()
		c.converge()
		if took := time.Since(start); took > time.Second {
			t.Errorf("the snapshot came after %v", took)
		}
	})
}

// labelling is a transport that writes into the entries that it sends.
type labelling struct{ raft.Transport }

func (labelling) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

func (l labelling) AppendEntries(id raft.ServerID, to raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	for _, e := range args.Entries {
		e.Extensions = []byte("for " + id)
	}
	return l.Transport.AppendEntries(id, to, args, resp)
}

// A transport that modifies the entries of a request changes neither the leader's copy nor the
// copies for other followers.
func TestNodeTransportWritesIntoEntries(t *testing.T) {
	prepare := func(n *node) { n.wire = func(t raft.Transport) raft.Transport { return labelling{t} } }
	bubble(t, options{prepare: prepare}, func(t *testing.T, c *cluster) {
		lead := c.leader()
		f := lead.Apply([]byte("x"), 0)
		c.must(f)
		c.converge()
		for _, n := range c.nodes {
			want := "for " + string(n.id)
			if n == lead {
				want = ""
			}
			var l raft.Log
			if err := n.disk.GetLog(f.Index(), &l); err != nil || string(l.Extensions) != want {
				t.Errorf("%s has %q, want %q, error %v", n.id, l.Extensions, want, err)
			}
		}
	})
}

// blockingLogger blocks the caller of Info until the channel block is closed.
type blockingLogger struct {
	hclog.Logger
	block *atomic.Pointer[chan struct{}]
}

func (l blockingLogger) Info(msg string, args ...any) {
	if block := l.block.Load(); block != nil {
		<-*block
	}
	l.Logger.Info(msg, args...)
}

// A leader whose logger blocks is replaced like a dead leader, and becomes a follower once the
// logger resumes.
func TestLeaderWithBlockedLogger(t *testing.T) {
	prepare := func(n *node) { n.conf.Logger = blockingLogger{n.conf.Logger, new(atomic.Pointer[chan struct{}])} }
	bubble(t, options{prepare: prepare}, func(t *testing.T, c *cluster) {
		old, others := c.split()
		block := make(chan struct{})
		old.conf.Logger.(blockingLogger).block.Store(&block)
		go old.AddNonvoter("n9", "addr-n9", 0, 0) // makes the leader log a line
		// Wait on channels: virtual time stops once a heartbeat blocks on the old leader's lock, so
		// polling with Sleep would hang.
		select {
		case <-others[0].LeaderCh():
		case <-others[1].LeaderCh():
		case <-time.After(patience):
			t.Error("no other server has become the leader")
		}
		close(block)
		c.leaderOf(others...).apply("a")
		c.expect("a")
	})
}
