package raftgrpc

import (
	"context"
	"io"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/transport"
	"github.com/hashicorp/raft/raftgrpc/internal/wire"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// This file is the receiving side of a pipeline. Requests are dispatched without waiting for
// earlier responses, so that later requests reach the node, and can share an fsync, while an
// earlier request waits for the disk.

// receivedPipeline serves one stream of requests. A reader goroutine dispatches the requests and
// responds to heartbeats; the call's handler goroutine sends all other responses.
type receivedPipeline struct {
	t       *Transport
	stream  grpc.ServerStream
	receive func(p *receivedPipeline, req proto.Message) error
	ctx     context.Context // the context of the gRPC call
	end     context.CancelFunc
	caller  *identity

	// dispatched holds the unanswered requests; sending to the channel never blocks, and it is
	// closed when reading ends.
	dispatched chan received

	unanswered *transport.Unanswered
	err        error  // why reading ended; set before dispatched is closed
	from       string // the sender's ID; empty before the first request
}

// received is an incoming pipelined request that was passed to the Raft node and awaits its
// response.
type received struct {
	answer <-chan raft.RPCResponse
	size   int64
}

func servePipeline(srv any, s grpc.ServerStream) error {
	return srv.(*Transport).servePipeline(s, func(_ *receivedPipeline, req proto.Message) error { return s.RecvMsg(req) })
}

func serveChunkedPipeline(srv any, s grpc.ServerStream) error {
	return srv.(*Transport).servePipeline(s, (*receivedPipeline).receiveChunked)
}

func (t *Transport) servePipeline(s grpc.ServerStream, receive func(*receivedPipeline, proto.Message) error) error {
	caller, err := t.caller(s.Context())
	if err != nil {
		return err
	}
	ctx, end := context.WithCancel(s.Context())
	defer end()
	p := &receivedPipeline{
		t: t, stream: s, receive: receive, ctx: ctx, end: end, caller: caller,
		dispatched: make(chan received, transport.MaxUnanswered),
		unanswered: transport.NewUnanswered(),
	}
	t.workers.run(p.read) // ends at the latest when this handler returns
	for {
		select {
		case r, more := <-p.dispatched:
			if !more {
				return p.err
			}
			if err := p.answer(r); err != nil {
				return err
			}
		case <-ctx.Done():
			return status.FromContextError(ctx.Err()).Err()
		case <-t.open.Done():
			return errClosed
		}
	}
}

func (p *receivedPipeline) answer(r received) error {
	resp, err := p.t.await(p.ctx, r.answer, wire.AppendEntriesResponse)
	if err != nil {
		return err
	}
	err = p.stream.SendMsg(resp)
	p.unanswered.Remove(r.size)
	return err
}

// read dispatches incoming requests until the stream ends.
func (p *receivedPipeline) read() {
	for p.err == nil && p.unanswered.Wait(p.ctx.Done()) {
		p.err = p.readOne()
	}
	p.t.sources.Remove(p.from, p.err != io.EOF && !p.t.isClosed())
	if p.err == io.EOF { // the peer has closed the pipeline
		p.err = nil
	}
	close(p.dispatched)
}

func (p *receivedPipeline) readOne() error {
	req := wire.AppendEntriesRequest.Message(new(raft.AppendEntriesRequest))
	if err := p.receive(p, req); err != nil {
		return err
	}
	if err := p.t.attest(p.ctx, p.caller, req.Header()); err != nil {
		return err
	}
	if p.from == "" && len(req.Body.ID) > 0 {
		p.from = string(req.Body.ID)
		p.t.sources.Add(p.from)
	}
	// Answer a heartbeat on this goroutine: the peer waits for the response before sending the
	// next.
	alone := isHeartbeat(req.Body) && p.unanswered.IsEmpty()
	answer, err := p.t.dispatch(p.ctx, req.Body, nil)
	if err != nil {
		return err
	}
	r := received{answer, int64(req.Length)}
	p.unanswered.Add(r.size)
	if alone {
		return p.answer(r)
	}
	p.dispatched <- r
	return nil
}
