package main

import (
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"net"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// transport wraps the library's NetworkTransport and records its calls. Like the transports of
// some services, it can inspect or change requests.
type transport struct {
	*raft.NetworkTransport
	part
	service  *service
	requests <-chan raft.RPC
	closing  sync.Once
	done     chan struct{}

	run        atomic.Pointer[run] // nil until NewRaft has returned
	toldCommit atomic.Bool         // a request with a commit index has arrived
	isSlow     atomic.Bool         // each call of AppendEntries takes a second
}

const timeout = 10 * time.Second

func newTransport(v *service) *transport {
	t := &transport{part: v.part("Transport"), service: v, done: make(chan struct{}),
		NetworkTransport: raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
			Stream: v.story.net.listen(v.part("StreamLayer"), v.addr), MaxPool: 3, Timeout: timeout, Logger: v.conf.Logger})}
	t.requests = t.tap()
	return t
}

func (t *transport) Consumer() <-chan raft.RPC {
	t.called("Consumer", 0, "").returns(nil)
	if t.service.tapsAnew {
		return t.tap()
	}
	return t.requests
}

// tap returns a channel that delivers the incoming requests. Each request first passes through
// transport.receive.
func (t *transport) tap() <-chan raft.RPC {
	from, to := t.NetworkTransport.Consumer(), make(chan raft.RPC)
	go func() {
		for {
			select {
			case rpc := <-from:
				t.noteCommit(rpc)
				t.receive(&rpc)
				select {
				case to <- rpc:
				case <-t.done:
					return
				}
			case <-t.done:
				return
			}
		}
	}()
	return to
}

// SetHeartbeatHandler notes the commit index in heartbeats, which do not pass through tap.
func (t *transport) SetHeartbeatHandler(handle func(raft.RPC)) {
	if handle == nil {
		t.NetworkTransport.SetHeartbeatHandler(nil)
		return
	}
	t.NetworkTransport.SetHeartbeatHandler(func(rpc raft.RPC) {
		t.noteCommit(rpc)
		handle(rpc)
	})
}

func (t *transport) noteCommit(rpc raft.RPC) {
	if args, ok := rpc.Command.(*raft.AppendEntriesRequest); ok && args.LeaderCommitIndex > 0 {
		t.toldCommit.Store(true)
	}
}

// receive modifies an incoming request and its answer, as the service's habits field specifies.
func (t *transport) receive(rpc *raft.RPC) {
	if t.service.packsSnapshots && rpc.Reader != nil {
		rpc.Reader = &unpacked{from: rpc.Reader}
	}
	if t.service.namesNobody {
		loseNames(rpc.Command)
	}
	if !t.service.namesNobody && !t.service.reusesRequests {
		return
	}
	answered, to := make(chan raft.RPCResponse, 1), rpc.RespChan
	rpc.RespChan = answered
	go func() {
		select {
		case answer := <-answered:
			if t.service.namesNobody {
				loseNames(answer.Response)
			}
			if args, ok := rpc.Command.(*raft.AppendEntriesRequest); ok && t.service.reusesRequests {
				for _, l := range args.Entries {
					clear(l.Data)
				}
			}
			to <- answer
		case <-t.done:
		}
	}()
}

// loseNames removes the sender's ID and address from a message. It imitates transports that were
// written before RPCHeader had these fields.
func loseNames(message any) {
	if header := reflect.ValueOf(message).Elem().FieldByName("RPCHeader"); header.IsValid() {
		header.Set(reflect.ValueOf(raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}))
	}
}

// bare hides a transport's optional interfaces.
type bare struct{ raft.Transport }

func (t *transport) AppendEntries(id raft.ServerID, to raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	if t.service.story.net.drops(args) {
		return errDropped
	}
	e := t.sends(args, t.run.Load())
	if t.isSlow.Load() {
		time.Sleep(time.Second)
	}
	return e.returns(t.NetworkTransport.AppendEntries(id, to, args, resp))
}

// sends records an outgoing AppendEntries request. The onlooker looks at the sender if the request
// is the first with its commit index.
func (p part) sends(args *raft.AppendEntriesRequest, sender *run) *event {
	index := uint64(0)
	if len(args.Entries) > 0 {
		index = args.Entries[0].Index
	}
	e := p.called("AppendEntries", index, fmt.Sprintf("%d entries", len(args.Entries)))
	e.commit = args.LeaderCommitIndex
	if sender != nil && e.commit > sender.sentCommit.Load() {
		sender.sentCommit.Store(e.commit)
		sender.look(e)
	}
	return e
}

func (t *transport) AppendEntriesPipeline(id raft.ServerID, to raft.ServerAddress) (raft.AppendPipeline, error) {
	e := t.called("AppendEntriesPipeline", 0, string(id))
	if t.service.noPipelines {
		return nil, e.returns(errors.New("pipelining is not implemented"))
	}
	inner, err := t.NetworkTransport.AppendEntriesPipeline(id, to)
	if e.returns(err) != nil {
		return nil, err
	}
	return &pipeline{inner, t.record.part(t.server, "AppendPipeline"), t.service, t.run.Load()}, nil
}

func (t *transport) RequestVote(id raft.ServerID, to raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	e := t.called("RequestVote", 0, string(id))
	return e.returns(t.NetworkTransport.RequestVote(id, to, args, resp))
}

func (t *transport) InstallSnapshot(id raft.ServerID, to raft.ServerAddress, args *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	e := t.called("InstallSnapshot", args.LastLogIndex, fmt.Sprintf("%T", data))
	if t.service.packsSnapshots {
		r, w := io.Pipe()
		defer r.Close()
		go pack(w, data)
		data = r
	}
	return e.returns(t.NetworkTransport.InstallSnapshot(id, to, args, resp, data))
}

func pack(to *io.PipeWriter, from io.Reader) {
	packed := gzip.NewWriter(to)
	_, err := io.Copy(packed, from)
	to.CloseWithError(errors.Join(err, packed.Close()))
}

// unpacked decompresses a gzip stream. It stops at the end of the compressed data, because the
// underlying stream stays open.
type unpacked struct {
	from io.Reader
	zip  *gzip.Reader
}

func (u *unpacked) Read(p []byte) (n int, err error) {
	if u.zip == nil {
		if u.zip, err = gzip.NewReader(u.from); err != nil {
			return 0, err
		}
		u.zip.Multistream(false)
	}
	return u.zip.Read(p)
}

func (t *transport) EncodePeer(id raft.ServerID, addr raft.ServerAddress) []byte {
	if t.service.encodesPeers {
		return []byte("encoded " + addr)
	}
	return t.NetworkTransport.EncodePeer(id, addr)
}

func (t *transport) DecodePeer(b []byte) raft.ServerAddress {
	return raft.ServerAddress(strings.TrimPrefix(string(b), "encoded "))
}

func (t *transport) Close() error {
	e := t.called("Close", 0, "")
	t.closing.Do(func() { close(t.done) })
	return e.returns(t.NetworkTransport.Close())
}

// pipeline is an AppendPipeline that records its calls.
type pipeline struct {
	raft.AppendPipeline
	part
	service *service
	run     *run
}

func (p *pipeline) AppendEntries(args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	if p.service.story.net.drops(args) {
		return nil, errDropped
	}
	e := p.sends(args, p.run)
	e.keeps(func() string {
		return fmt.Sprint(args.Term, args.PrevLogEntry, args.LeaderCommitIndex, contents(args.Entries))
	})
	if p.service.brokenPipelines {
		return nil, e.returns(errors.New("a proxy ended the stream"))
	}
	f, err := p.AppendPipeline.AppendEntries(args, resp)
	time.Sleep(time.Millisecond) // this delay lets the checks detect a Close that overlaps a send
	return f, e.returns(err)
}

func (p *pipeline) Consumer() <-chan raft.AppendFuture {
	p.called("Consumer", 0, "").returns(nil)
	return p.AppendPipeline.Consumer()
}

func (p *pipeline) Close() error {
	return p.called("Close", 0, "").returns(p.AppendPipeline.Close())
}

// network connects the servers of a history, in memory.
type network struct {
	mu    sync.Mutex
	ports map[raft.ServerAddress]*port
	off   map[raft.ServerAddress]bool // the servers that are cut off

	dropsEntries func() bool // reports whether to drop entries now; nil for never
}

var errDropped = errors.New("the network has dropped the entries")

// dropEntries makes requests with entries fail whenever a condition holds. Votes, heartbeats and
// snapshots get through.
func (n *network) dropEntries(when func() bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.dropsEntries = when
}

func (n *network) drops(args *raft.AppendEntriesRequest) bool {
	n.mu.Lock()
	when := n.dropsEntries
	n.mu.Unlock()
	return len(args.Entries) > 0 && when != nil && when()
}

// port is an in-memory StreamLayer that records its calls.
type port struct {
	part
	network *network
	addr    raft.ServerAddress
	arrives chan net.Conn
	done    chan struct{}
	conns   []net.Conn // guarded by the network's lock
}

func (n *network) listen(p part, addr raft.ServerAddress) *port {
	port := &port{part: p, network: n, addr: addr, arrives: make(chan net.Conn), done: make(chan struct{})}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.ports[addr] = port
	return port
}

// cut takes a server off the network, or puts it back.
func (n *network) cut(addr raft.ServerAddress, off bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.off[addr] = off
	for _, c := range n.ports[addr].conns {
		c.Close()
	}
	n.ports[addr].conns = nil
}

func (p *port) Addr() net.Addr  { return p }
func (p *port) Network() string { return "memory" }
func (p *port) String() string  { return string(p.addr) }

func (p *port) Accept() (net.Conn, error) {
	e := p.called("Accept", 0, "")
	select {
	case c := <-p.arrives:
		return &conn{c, p.record.part(p.server, "accepted connection")}, e.returns(nil)
	case <-p.done:
		return nil, e.returns(net.ErrClosed)
	}
}

func (p *port) Dial(to raft.ServerAddress, patience time.Duration) (net.Conn, error) {
	p.called("Dial to", 0, string(to)).returns(differs(timeout, patience))
	e := p.called("Dial", 0, string(to))
	near, far := net.Pipe()
	p.network.mu.Lock()
	there := p.network.ports[to]
	reachable := there != nil && !p.network.off[to] && !p.network.off[p.addr]
	if reachable {
		p.conns, there.conns = append(p.conns, near, far), append(there.conns, near, far)
	}
	p.network.mu.Unlock()
	if reachable {
		select {
		case there.arrives <- far:
			return &conn{near, p.record.part(p.server, "dialed connection")}, e.returns(nil)
		case <-there.done:
		}
	}
	return nil, e.returns(fmt.Errorf("nobody listens at %s", to))
}

func (p *port) Close() error {
	e := p.called("Close", 0, "")
	close(p.done) // a second Close panics, on purpose
	return e.returns(nil)
}

// conn is a connection of a StreamLayer.
type conn struct {
	net.Conn
	part
}

func (c *conn) Read(p []byte) (int, error) {
	e := c.called("Read", 0, "")
	n, err := c.Conn.Read(p)
	return n, e.returns(err)
}

func (c *conn) Write(p []byte) (int, error) {
	e := c.called("Write", 0, "")
	n, err := c.Conn.Write(p)
	return n, e.returns(err)
}

func (c *conn) Close() error { return c.called("Close", 0, "").returns(c.Conn.Close()) }
