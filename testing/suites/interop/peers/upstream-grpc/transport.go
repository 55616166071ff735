package main

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/suites/interop/node"
	pb "github.com/hashicorp/raft/testing/suites/interop/peers/upstream-grpc/messages"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/proto"
)

const timeout = 5 * time.Second

// transport is a simple raft.Transport. It keeps one gRPC connection to each server, and uses that
// connection for all calls to the server.
type transport struct {
	addr     raft.ServerAddress
	server   *grpc.Server
	requests chan raft.RPC
	closed   chan struct{}

	mu    sync.Mutex
	beat  func(raft.RPC)
	conns map[raft.ServerAddress]*grpc.ClientConn
}

func listen(addr string) (node.Transport, error) {
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return nil, err
	}
	t := &transport{
		addr: raft.ServerAddress(addr), server: grpc.NewServer(grpc.MaxRecvMsgSize(64 << 20)), requests: make(chan raft.RPC),
		closed: make(chan struct{}), conns: make(map[raft.ServerAddress]*grpc.ClientConn),
	}
	t.server.RegisterService(&service, t)
	go t.server.Serve(l)
	return t, nil
}

func (t *transport) Close() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	select {
	case <-t.closed:
		return nil
	default:
	}
	close(t.closed)
	t.server.Stop()
	var err error
	for _, c := range t.conns {
		err = errors.Join(err, c.Close())
	}
	return err
}

func (t *transport) Consumer() <-chan raft.RPC     { return t.requests }
func (t *transport) LocalAddr() raft.ServerAddress { return t.addr }
func (t *transport) EncodePeer(_ raft.ServerID, addr raft.ServerAddress) []byte {
	return []byte(addr)
}
func (t *transport) DecodePeer(b []byte) raft.ServerAddress { return raft.ServerAddress(b) }

func (t *transport) SetHeartbeatHandler(f func(raft.RPC)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.beat = f
}

// The server side of the transport begins here.

var service = grpc.ServiceDesc{
	ServiceName: "RaftTransport",
	HandlerType: (*any)(nil),
	Methods: []grpc.MethodDesc{
		method[raft.AppendEntriesRequest, raft.AppendEntriesResponse]("AppendEntries", new(pb.AppendEntriesRequest), new(pb.AppendEntriesResponse)),
		method[raft.RequestVoteRequest, raft.RequestVoteResponse]("RequestVote", new(pb.RequestVoteRequest), new(pb.RequestVoteResponse)),
		method[raft.RequestPreVoteRequest, raft.RequestPreVoteResponse]("RequestPreVote", new(pb.RequestPreVoteRequest), new(pb.RequestPreVoteResponse)),
		method[raft.TimeoutNowRequest, raft.TimeoutNowResponse]("TimeoutNow", new(pb.TimeoutNowRequest), new(pb.TimeoutNowResponse)),
	},
	Streams: []grpc.StreamDesc{
		{StreamName: "AppendEntriesPipeline", Handler: servePipeline, ClientStreams: true, ServerStreams: true},
		{StreamName: "InstallSnapshot", Handler: serveSnapshot, ClientStreams: true},
	},
}

func method[Request, Response any](name string, request, response proto.Message) grpc.MethodDesc {
	return grpc.MethodDesc{MethodName: name, Handler: func(srv any, _ context.Context, receive func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
		in, out := request.ProtoReflect().New().Interface(), response.ProtoReflect().New().Interface()
		if err := receive(in); err != nil {
			return nil, err
		}
		return out, srv.(*transport).handle(in, new(Request), out, nil)
	}}
}

// handle passes a request to the node, and converts the node's answer into out.
func (t *transport) handle(in proto.Message, req any, out proto.Message, snapshot io.Reader) error {
	convert(req, in)
	answer := make(chan raft.RPCResponse, 1)
	rpc := raft.RPC{Command: req, Reader: snapshot, RespChan: answer}
	t.mu.Lock()
	beat := t.beat
	t.mu.Unlock()
	if r, ok := req.(*raft.AppendEntriesRequest); ok && beat != nil && len(r.Entries) == 0 && r.PrevLogEntry == 0 && r.LeaderCommitIndex == 0 {
		beat(rpc)
	} else {
		select {
		case t.requests <- rpc:
		case <-t.closed:
			return raft.ErrTransportShutdown
		}
	}
	select {
	case got := <-answer:
		if got.Error != nil {
			return got.Error
		}
		convert(out, got.Response)
		return nil
	case <-t.closed:
		return raft.ErrTransportShutdown
	}
}

func servePipeline(srv any, s grpc.ServerStream) error {
	for {
		in, out := new(pb.AppendEntriesRequest), new(pb.AppendEntriesResponse)
		if err := s.RecvMsg(in); err != nil {
			return err
		}
		if err := srv.(*transport).handle(in, new(raft.AppendEntriesRequest), out, nil); err != nil {
			return err
		}
		if err := s.SendMsg(out); err != nil {
			return err
		}
	}
}

func serveSnapshot(srv any, s grpc.ServerStream) error {
	in, out := new(pb.InstallSnapshotRequest), new(pb.InstallSnapshotResponse)
	if err := s.RecvMsg(in); err != nil {
		return err
	}
	if err := srv.(*transport).handle(in, new(raft.InstallSnapshotRequest), out, &snapshotReader{stream: s}); err != nil {
		return err
	}
	return s.SendMsg(out)
}

type snapshotReader struct {
	stream grpc.ServerStream
	rest   []byte
}

func (r *snapshotReader) Read(p []byte) (int, error) {
	for len(r.rest) == 0 {
		var piece pb.InstallSnapshotRequest
		if err := r.stream.RecvMsg(&piece); err != nil {
			return 0, err
		}
		r.rest = piece.Data
	}
	n := copy(p, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}

// The client side of the transport begins here.

func (t *transport) conn(addr raft.ServerAddress) (*grpc.ClientConn, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if c := t.conns[addr]; c != nil {
		return c, nil
	}
	c, err := grpc.NewClient(string(addr), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err == nil {
		t.conns[addr] = c
	}
	return c, err
}

func (t *transport) call(addr raft.ServerAddress, name string, req any, in proto.Message, resp any, out proto.Message) error {
	c, err := t.conn(addr)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	convert(in, req)
	if err := c.Invoke(ctx, "/RaftTransport/"+name, in, out); err != nil {
		return err
	}
	convert(resp, out)
	return nil
}

func (t *transport) AppendEntries(_ raft.ServerID, to raft.ServerAddress, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	return t.call(to, "AppendEntries", req, new(pb.AppendEntriesRequest), resp, new(pb.AppendEntriesResponse))
}

func (t *transport) RequestVote(_ raft.ServerID, to raft.ServerAddress, req *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	return t.call(to, "RequestVote", req, new(pb.RequestVoteRequest), resp, new(pb.RequestVoteResponse))
}

func (t *transport) RequestPreVote(_ raft.ServerID, to raft.ServerAddress, req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	return t.call(to, "RequestPreVote", req, new(pb.RequestPreVoteRequest), resp, new(pb.RequestPreVoteResponse))
}

func (t *transport) TimeoutNow(_ raft.ServerID, to raft.ServerAddress, req *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse) error {
	return t.call(to, "TimeoutNow", req, new(pb.TimeoutNowRequest), resp, new(pb.TimeoutNowResponse))
}

func (t *transport) InstallSnapshot(_ raft.ServerID, to raft.ServerAddress, req *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	c, err := t.conn(to)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	s, err := c.NewStream(ctx, &service.Streams[1], "/RaftTransport/InstallSnapshot")
	if err != nil {
		return err
	}
	in, out := new(pb.InstallSnapshotRequest), new(pb.InstallSnapshotResponse)
	convert(in, req)
	err = s.SendMsg(in)
	buf := make([]byte, 16384)
	for err == nil {
		n, reading := data.Read(buf)
		if n > 0 {
			err = s.SendMsg(&pb.InstallSnapshotRequest{Data: buf[:n]})
		}
		if reading == io.EOF {
			break
		}
		if reading != nil {
			return reading
		}
	}
	if err != nil && err != io.EOF {
		return err
	}
	if err := s.CloseSend(); err != nil {
		return err
	}
	if err := s.RecvMsg(out); err != nil {
		return err
	}
	convert(resp, out)
	return nil
}

// pipeline sends AppendEntries requests over a gRPC stream.
type pipeline struct {
	stream   grpc.ClientStream
	cancel   context.CancelFunc
	sent     chan *pending
	finished chan raft.AppendFuture
	ctx      context.Context
}

type pending struct {
	start time.Time
	req   *raft.AppendEntriesRequest
	resp  *raft.AppendEntriesResponse
	err   error
	done  chan struct{}
}

func (p *pending) Error() error                          { <-p.done; return p.err }
func (p *pending) Start() time.Time                      { return p.start }
func (p *pending) Request() *raft.AppendEntriesRequest   { return p.req }
func (p *pending) Response() *raft.AppendEntriesResponse { return p.resp }

func (t *transport) AppendEntriesPipeline(_ raft.ServerID, to raft.ServerAddress) (raft.AppendPipeline, error) {
	c, err := t.conn(to)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	s, err := c.NewStream(ctx, &service.Streams[0], "/RaftTransport/AppendEntriesPipeline")
	if err != nil {
		cancel()
		return nil, err
	}
	p := &pipeline{s, cancel, make(chan *pending, 20), make(chan raft.AppendFuture, 20), ctx}
	go p.receive()
	return p, nil
}

func (p *pipeline) AppendEntries(req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) (raft.AppendFuture, error) {
	in := new(pb.AppendEntriesRequest)
	convert(in, req)
	a := &pending{start: time.Now(), req: req, resp: resp, done: make(chan struct{})}
	if err := p.stream.SendMsg(in); err != nil {
		return nil, err
	}
	select {
	case p.sent <- a:
		return a, nil
	case <-p.ctx.Done():
		return nil, raft.ErrPipelineShutdown
	}
}

func (p *pipeline) receive() {
	for {
		select {
		case a := <-p.sent:
			out := new(pb.AppendEntriesResponse)
			if a.err = p.stream.RecvMsg(out); a.err == nil {
				convert(a.resp, out)
			}
			close(a.done)
			select {
			case p.finished <- a:
			case <-p.ctx.Done():
				return
			}
		case <-p.ctx.Done():
			return
		}
	}
}

func (p *pipeline) Consumer() <-chan raft.AppendFuture { return p.finished }
func (p *pipeline) Close() error                       { p.cancel(); return nil }
