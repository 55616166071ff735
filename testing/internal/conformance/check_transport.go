package conformance

import (
	"bytes"
	"errors"
	"io"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

const (
	// longTimeout is the transport timeout of checks in which the peer responds.
	longTimeout = time.Minute

	// shortTimeout is the transport timeout of checks in which the peer does not respond.
	shortTimeout = 200 * time.Millisecond
)

func TransportSuite(open func(n int, timeout time.Duration) ([]raft.Transport, error)) Suite {
	return BindChecks(transportChecks, func(p *Probe) *transportProbe {
		return &transportProbe{Probe: p, connect: open}
	})
}

var transportChecks = []Check[*transportProbe]{
	{
		"Addresses",
		"LocalAddr is the address at which peers reach the transport, and does not change; DecodePeer reverses EncodePeer",
		"votes and leaders are taken for those of other servers",
		func(n *transportProbe) {
			n.open(3, longTimeout)
			seen := map[raft.ServerAddress]bool{}
			for i, trans := range n.trans {
				addr := trans.LocalAddr()
				if addr == "" || seen[addr] || addr != trans.LocalAddr() {
					n.Errorf("LocalAddr of transport %d is %q", i, addr)
				}
				seen[addr] = true
				for j, peer := range n.trans {
					if got := trans.DecodePeer(trans.EncodePeer(ServerID(j), peer.LocalAddr())); got != peer.LocalAddr() {
						n.Errorf("%q is encoded and decoded to %q", peer.LocalAddr(), got)
					}
				}
			}
		},
	},
	{
		"EveryField",
		"requests and responses of every kind arrive with every field that hashicorp/raft has, and a response overwrites the previous content of its struct",
		"servers act on other terms, indexes or entries than they were sent: anything may happen",
		func(n *transportProbe) {
			n.open(2, longTimeout)
			for _, to := range []int{0, 1} {
				var handle responder
				n.serve(to, handle.respond)
				for range 2 { // the second round reuses pooled connections
					for _, e := range exchanges() {
						n.checkExchange(1-to, to, &handle, e)
					}
				}
			}
		},
	},
	{
		"LargeEntries",
		"AppendEntries carries a thousand entries at once, and entries of several MiB",
		"a follower that is behind never catches up",
		func(n *transportProbe) {
			n.open(2, longTimeout)
			var handle responder
			n.serve(1, handle.respond)
			large := fullAppendEntries(1)
			large.Entries = logEntries(1, 1000, 7)
			large.Entries[10].Data = Pattern(5<<20, 1)
			large.Entries[20].Extensions = Pattern(1<<20, 2)
			n.checkExchange(0, 1, &handle, exchange{request: large, response: fullAppendResponse(1)})
		},
	},
	{
		"HandlersError",
		"the receiver's error reaches the sender with its text, and the next call works",
		"a refusal is taken for an agreement, or nobody can tell why requests fail",
		func(n *transportProbe) {
			n.open(2, longTimeout)
			var refuse atomic.Bool
			n.serve(1, func(rpc raft.RPC) {
				if refuse.Load() {
					rpc.Respond(nil, errors.New(`100% "refused"`))
					return
				}
				rpc.Respond(zeroResponse(rpc.Command), nil)
			})
			for _, e := range exchanges() {
				refuse.Store(true)
				err := n.send(0, 1, e.request, zeroResponse(e.request), bytes.NewReader(e.data))
				if err == errNotSupported {
					continue
				}
				if err == nil || !strings.Contains(err.Error(), `100% "refused"`) {
					n.Errorf("%T: refused with %q, but the sender gets %v", e.request, `100% "refused"`, err)
				}
				refuse.Store(false)
				if err := n.send(0, 1, e.request, zeroResponse(e.request), bytes.NewReader(e.data)); err != nil {
					n.Errorf("%T after a refused one: %v", e.request, err)
				}
			}
		},
	},
	{
		"RequestIsTheReceivers",
		"changing a request after the call does not change the request that the receiver got",
		"a slow receiver acts on a request of another term",
		func(n *transportProbe) {
			n.open(2, longTimeout)
			got := make(chan *raft.AppendEntriesRequest, 1)
			n.serve(1, func(rpc raft.RPC) {
				got <- rpc.Command.(*raft.AppendEntriesRequest)
				rpc.Respond(&raft.AppendEntriesResponse{}, nil)
			})
			req := fullAppendEntries(1)
			n.Must(n.send(0, 1, req, new(raft.AppendEntriesResponse), nil), "AppendEntries")
			req.Term, req.Entries[0] = 99, nil
			if diff := n.diff(<-got, fullAppendEntries(1)); diff != "" {
				n.Errorf("the request that was received has changed: %s", diff)
			}
		},
	},
	{
		"ConcurrentCalls",
		"many calls to and from every peer may be under way at once, and each gets its own answer",
		"a vote or an acknowledgement is counted for another request",
		(*transportProbe).checkConcurrentCalls,
	},
	{
		"Heartbeats",
		"a heartbeat arrives once, at the heartbeat handler or at the consumer; the handler gets only heartbeats, and without a handler the consumer gets everything",
		"followers don't hear from their leader and elect another one, or entries bypass the node",
		(*transportProbe).checkHeartbeats,
	},
	{
		"Snapshot",
		"InstallSnapshot delivers exactly the snapshot's bytes, from none to many MiB, followed by EOF; the next call works",
		"a follower restores another state",
		func(n *transportProbe) {
			n.open(2, longTimeout)
			var handle responder
			n.serve(1, handle.respond)
			for i, size := range []int{0, 1, 4 << 20, 65536} {
				data := Pattern(size, uint64(i))
				n.checkExchange(0, 1, &handle, snapshotExchange(data))
				n.checkExchange(0, 1, &handle, exchange{request: fullRequestVote(), response: &raft.RequestVoteResponse{Term: 1}})
			}
		},
	},
	{
		"UnreadSnapshot",
		"a receiver that refuses a snapshot unread, or after a part of it, does not hang the sender; the next call works",
		"a leader that sends a snapshot to a follower with a newer term never learns of the term",
		func(n *transportProbe) {
			n.open(2, longTimeout)
			var read atomic.Int64
			n.serve(1, func(rpc raft.RPC) {
				if rpc.Reader != nil {
					_, _ = io.CopyN(io.Discard, rpc.Reader, read.Load())
					rpc.Respond(nil, errors.New("refused"))
					return
				}
				rpc.Respond(zeroResponse(rpc.Command), nil)
			})
			for _, size := range []int64{0, 100_000} {
				read.Store(size)
				e := snapshotExchange(Pattern(4<<20, 1))
				if err := n.send(0, 1, e.request, zeroResponse(e.request), bytes.NewReader(e.data)); err == nil {
					n.Errorf("a snapshot was refused, but the sender gets no error")
				}
				n.Must(n.send(0, 1, fullRequestVote(), new(raft.RequestVoteResponse), nil), "RequestVote after a refused snapshot")
			}
		},
	},
	{
		"BrokenSnapshot",
		"InstallSnapshot fails if the snapshot cannot be read, and the receiver does not mistake the partial data for a whole snapshot",
		"a follower restores a partial state",
		(*transportProbe).checkBrokenSnapshot,
	},
	{
		"SilentPeer",
		"a call to a peer that does not answer returns an error after its timeout",
		"one hung server holds the others up for ever",
		func(n *transportProbe) {
			n.open(2, shortTimeout)
			n.serve(1, func(raft.RPC) {})
			var calls []<-chan struct{}
			for _, e := range exchanges() {
				switch e.request.(type) {
				case *raft.InstallSnapshotRequest, *raft.TimeoutNowRequest:
					continue // these requests may have much longer timeouts
				}
				calls = append(calls, n.Spawn(func() {
					if err := n.send(0, 1, e.request, zeroResponse(e.request), nil); err == nil {
						n.Errorf("%T to a peer that does not answer returns no error", e.request)
					}
				}))
			}
			for _, done := range calls {
				<-done
			}
		},
	},
	{
		"LateAnswer",
		"an answer that arrives after its call has timed out is discarded, and the next call gets its own answer",
		"a vote of one term is counted in another: two leaders",
		(*transportProbe).checkLateAnswer,
	},
	{
		"UnknownPeer",
		"a call to an address where no server listens returns an error",
		"a server that is down holds the others up for ever",
		func(n *transportProbe) {
			n.open(2, shortTimeout)
			nowhere := raft.ServerAddress("127.0.0.1:1")
			if err := n.trans[0].RequestVote("x", nowhere, fullRequestVote(), new(raft.RequestVoteResponse)); err == nil {
				n.Errorf("RequestVote to nobody returns no error")
			}
			pipe, err := n.trans[0].AppendEntriesPipeline("x", nowhere)
			if err != nil {
				return
			}
			defer pipe.Close()
			if f, err := pipe.AppendEntries(fullAppendEntries(1), new(raft.AppendEntriesResponse)); err == nil && f.Error() == nil {
				n.Errorf("AppendEntries over a pipeline to nobody has no error")
			}
		},
	},
	{
		"ClosedPeer",
		"calls and pipeline requests to a closed peer return an error; other peers stay reachable",
		"a server that was stopped holds the others up for ever",
		(*transportProbe).checkClosedPeer,
	},
	{
		"Close",
		"Close makes pending calls and pipelines return an error, and does not wait for a peer; later calls fail, and a second Close is harmless",
		"Shutdown of a node hangs",
		(*transportProbe).checkClose,
	},
	{
		"PipelineOrder",
		"a pipeline's Consumer returns the futures in the order sent, each with its request, its answer and its start time",
		"a leader gives the pipeline up and sends entries one by one",
		(*transportProbe).checkPipelineOrder,
	},
	{
		"PipelineRefusal",
		"the receiver's error becomes the error of the request's future, whose response is zero",
		"a leader counts an entry as stored although the follower refused it, so a committed entry can be lost",
		(*transportProbe).checkPipelineRefusal,
	},
	{
		"PipelineOfSilentPeer",
		"a pipeline takes a bounded number of requests without an answer, then it blocks or breaks",
		"a leader's memory fills up with requests to a hung follower",
		(*transportProbe).checkPipelineBound,
	},
	{
		"PipelineClose",
		"Close fails a pipeline's pending requests, with zero responses, and unblocks waiting senders; it does not hang and may be called twice",
		"replication to a follower hangs, and the leader hangs when it steps down",
		(*transportProbe).checkPipelineClose,
	},
}
