package conformance

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// transportProbe is the state of one running transport check.
type transportProbe struct {
	*Probe
	connect func(n int, timeout time.Duration) ([]raft.Transport, error)
	trans   []raft.Transport
	timeout time.Duration // how long the transports wait for a response
}

func (n *transportProbe) open(count int, timeout time.Duration) {
	trans, err := n.connect(count, timeout)
	n.Must(err, "open %d transports", count)
	n.trans, n.timeout = slices.Clone(trans), timeout
	n.Cleanup(func() {
		for _, trans := range n.trans {
			if c, ok := trans.(raft.WithClose); ok {
				_ = c.Close() // the error is ignored here; checkClose tests it
			}
		}
	})
	if len(trans) != count {
		n.Fatalf("open returned %d transports, not %d", len(trans), count)
	}
}

func ServerID(i int) raft.ServerID { return raft.ServerID(fmt.Sprint("server-", i)) }

// serve passes the requests of transport i to handle, one at a time as a server does, until the
// check ends or stop is called.
func (n *transportProbe) serve(i int, handle func(raft.RPC)) (stop func()) {
	stopped := make(chan struct{})
	requests := n.trans[i].Consumer()
	done := n.Spawn(func() {
		for {
			select {
			case rpc := <-requests:
				n.verifyRPC(rpc)
				handle(rpc)
			case <-stopped:
				return
			case <-n.ended:
				return
			}
		}
	})
	return func() {
		close(stopped)
		<-done
	}
}

// verifyRPC checks that only a snapshot request has a Reader, and that the response channel is
// buffered.
func (n *transportProbe) verifyRPC(rpc raft.RPC) {
	_, isSnapshot := rpc.Command.(*raft.InstallSnapshotRequest)
	if (rpc.Reader != nil) != isSnapshot {
		n.Errorf("a %T came with Reader %v", rpc.Command, rpc.Reader)
	}
	if cap(rpc.RespChan) == 0 {
		n.Errorf("the RespChan of a %T has no room for an answer", rpc.Command)
	}
}

// errNotSupported is the error that send returns for a request that the transport cannot carry.
var errNotSupported = errors.New("the transport does not have the extension for this request")

func (n *transportProbe) unsupported(request any) bool {
	ok := true
	switch req := request.(type) {
	case *raft.RequestPreVoteRequest:
		_, ok = n.trans[0].(raft.WithPreVote)
	case *raft.ForwardRequest:
		_, ok = n.trans[0].(raft.WithForwarding)
	case *raft.InstallSnapshotRequest:
		if req.Delivery != 0 {
			// Servers resume snapshots only over such transports.
			_, ok = n.trans[0].(raft.WithForwarding)
		}
	}
	return !ok
}

// send sends a request of any type. response must be of the matching type; data is the snapshot of
// an InstallSnapshotRequest.
func (n *transportProbe) send(from, to int, request, response any, data io.Reader) error {
	trans, id, addr := n.trans[from], ServerID(to), n.trans[to].LocalAddr()
	if n.unsupported(request) {
		return errNotSupported
	}
	switch req := request.(type) {
	case *raft.AppendEntriesRequest:
		return trans.AppendEntries(id, addr, req, response.(*raft.AppendEntriesResponse))
	case *raft.RequestVoteRequest:
		return trans.RequestVote(id, addr, req, response.(*raft.RequestVoteResponse))
	case *raft.RequestPreVoteRequest:
		return trans.(raft.WithPreVote).RequestPreVote(id, addr, req, response.(*raft.RequestPreVoteResponse))
	case *raft.ForwardRequest:
		ctx, cancel := context.WithTimeout(context.Background(), n.timeout)
		defer cancel()
		return trans.(raft.WithForwarding).Forward(ctx, id, addr, req, response.(*raft.ForwardResponse))
	case *raft.InstallSnapshotRequest:
		return trans.InstallSnapshot(id, addr, req, response.(*raft.InstallSnapshotResponse), data)
	default:
		return trans.TimeoutNow(id, addr, req.(*raft.TimeoutNowRequest), response.(*raft.TimeoutNowResponse))
	}
}

// pipeline opens a pipeline from the first transport to the second.
func (n *transportProbe) pipeline() raft.AppendPipeline {
	pipe, err := n.trans[0].AppendEntriesPipeline(ServerID(1), n.trans[1].LocalAddr())
	if err == raft.ErrPipelineReplicationNotSupported {
		n.Skipf("the transport has no pipelines")
	}
	n.Must(err, "AppendEntriesPipeline")
	n.Cleanup(func() { _ = pipe.Close() }) // the error is ignored here; checkPipelineClose tests it
	return pipe
}

func (n *transportProbe) sendTo(pipe raft.AppendPipeline, term uint64) raft.AppendFuture {
	f, err := pipe.AppendEntries(fullAppendEntries(term), new(raft.AppendEntriesResponse))
	n.Must(err, "AppendEntries of a pipeline")
	return f
}

// echo is a request handler for transport checks. It answers AppendEntries and RequestVote with the
// request's term, and other requests with an empty response.
func echo(rpc raft.RPC) {
	switch req := rpc.Command.(type) {
	case *raft.AppendEntriesRequest:
		rpc.Respond(&raft.AppendEntriesResponse{Term: req.Term}, nil)
	case *raft.RequestVoteRequest:
		rpc.Respond(&raft.RequestVoteResponse{Term: req.Term}, nil)
	default:
		rpc.Respond(zeroResponse(req), nil)
	}
}
