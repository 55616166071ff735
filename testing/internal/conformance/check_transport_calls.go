package conformance

import (
	"bytes"
	"errors"
	"io"
	"time"

	"github.com/hashicorp/raft"
)

// This file has the longer checks of CheckTransport, except those of pipelines.

// checkExchange makes one call, and verifies the request at the receiver and the response at the
// sender.
func (n *transportProbe) checkExchange(from, to int, handle *responder, e exchange) {
	handle.set(e)
	got := junkResponse(e.request)
	err := n.send(from, to, e.request, got, bytes.NewReader(e.data))
	if err == errNotSupported {
		return
	}
	n.Must(err, "%T", e.request)
	received, data := handle.received()
	if diff := n.diff(received, e.request); diff != "" {
		n.Errorf("%T arrived with other fields: %s", e.request, diff)
	}
	if diff := n.diff(got, e.response); diff != "" {
		n.Errorf("%T came back with other fields: %s", e.response, diff)
	}
	if !bytes.Equal(data, e.data) {
		n.Errorf("%T: %d bytes followed, not the %d that were sent", e.request, len(data), len(e.data))
	}
}

func (n *transportProbe) checkConcurrentCalls() {
	const servers, callers, calls = 3, 8, 25
	n.open(servers, longTimeout)
	for i := range n.trans {
		n.serve(i, echo)
	}
	var all []<-chan struct{}
	for c := range callers * servers {
		from, to := c%servers, (c+1+c/servers%(servers-1))%servers
		all = append(all, n.Spawn(func() {
			for i := range calls {
				n.checkEcho(from, to, uint64(1000*c+i+1))
			}
		}))
	}
	for _, done := range all {
		<-done
	}
}

// checkEcho verifies that a call gets its own response and not that of another call. It sends a
// term to a peer, which must answer with the same term.
func (n *transportProbe) checkEcho(from, to int, term uint64) {
	var got uint64
	var err error
	if term%3 == 0 {
		var resp raft.RequestVoteResponse
		err = n.send(from, to, &raft.RequestVoteRequest{Term: term}, &resp, nil)
		got = resp.Term
	} else {
		var resp raft.AppendEntriesResponse
		err = n.send(from, to, fullAppendEntries(term), &resp, nil)
		got = resp.Term
	}
	if err != nil || got != term {
		n.Errorf("call %d got answer %d, error %v", term, got, err)
	}
}

func (n *transportProbe) checkHeartbeats() {
	n.open(2, longTimeout)
	handled, consumed := make(chan any, 100), make(chan any, 100)
	note := func(where chan<- any) func(raft.RPC) {
		return func(rpc raft.RPC) {
			where <- rpc.Command
			echo(rpc)
		}
	}
	n.serve(1, note(consumed))
	beat := func(term uint64) {
		resp := new(raft.AppendEntriesResponse)
		err := n.send(0, 1, heartbeat(term), resp, nil)
		if err != nil || resp.Term != term {
			n.Errorf("heartbeat %d got answer %d, error %v", term, resp.Term, err)
		}
	}
	n.trans[1].SetHeartbeatHandler(note(handled))
	for term := range uint64(10) {
		beat(term + 1)
		n.checkEcho(0, 1, term+1)
	}
	if got := len(handled) + len(consumed); got != 20 {
		n.Errorf("20 requests were sent, but %d arrived", got)
	}
	for range len(handled) {
		if req, ok := (<-handled).(*raft.AppendEntriesRequest); !ok || len(req.Entries) > 0 {
			n.Errorf("the heartbeat handler got %+v", req)
		}
	}
	n.trans[1].SetHeartbeatHandler(nil)
	beat(11)
	if len(handled) > 0 {
		n.Errorf("a handler that was removed was called")
	}
}

func (n *transportProbe) checkBrokenSnapshot() {
	n.open(2, longTimeout)
	type outcome struct {
		bytes int
		err   error
	}
	outcomes := make(chan outcome, 1)
	n.serve(1, func(rpc raft.RPC) {
		if rpc.Reader == nil {
			echo(rpc)
			return
		}
		data, err := io.ReadAll(rpc.Reader)
		outcomes <- outcome{len(data), err}
		if err == nil && int64(len(data)) != rpc.Command.(*raft.InstallSnapshotRequest).Size {
			err = io.ErrUnexpectedEOF // a server reports a short snapshot in the same way
		}
		rpc.Respond(&raft.InstallSnapshotResponse{Success: err == nil}, err)
	})
	const size = 1 << 20
	e := snapshotExchange(make([]byte, size))
	source := io.MultiReader(bytes.NewReader(make([]byte, size/2)), FailingReader{})
	if err := n.send(0, 1, e.request, zeroResponse(e.request), source); err == nil {
		n.Errorf("a snapshot whose source breaks was sent without an error")
	}
	select {
	case got := <-outcomes:
		if got.err == nil && got.bytes == size {
			n.Errorf("the receiver got all of a snapshot whose source breaks")
		}
	case <-time.After(longTimeout):
		n.Fatalf("the receiver of a snapshot whose source breaks still waits for the rest")
	}
	n.checkEcho(0, 1, 7)
}

// FailingReader is a reader whose every Read fails.
type FailingReader struct{}

func (FailingReader) Read([]byte) (int, error) { return 0, errors.New("the source broke") }

func (n *transportProbe) checkLateAnswer() {
	n.open(2, shortTimeout)
	first := make(chan raft.RPC, 1)
	n.serve(1, func(rpc raft.RPC) {
		if req := rpc.Command.(*raft.RequestVoteRequest); req.Term == 1 {
			first <- rpc
			return
		}
		echo(rpc)
	})
	if err := n.send(0, 1, &raft.RequestVoteRequest{Term: 1}, new(raft.RequestVoteResponse), nil); err == nil {
		n.Errorf("RequestVote that was not answered returns no error")
	}
	select {
	case rpc := <-first:
		rpc.Respond(&raft.RequestVoteResponse{Term: 1, Granted: true}, nil)
	default: // the request timed out before it arrived
	}
	for term := uint64(2); term < 5; term++ {
		var resp raft.RequestVoteResponse
		err := n.send(0, 1, &raft.RequestVoteRequest{Term: term}, &resp, nil)
		if resp.Term == 1 || resp.Granted {
			n.Errorf("RequestVote %d got the answer to another one: %+v, error %v", term, resp, err)
		}
	}
}

func (n *transportProbe) checkClosedPeer() {
	n.open(3, shortTimeout)
	closer, ok := n.trans[1].(raft.WithClose)
	if !ok {
		n.Skipf("the transport has no Close")
	}
	stop := n.serve(1, echo)
	n.serve(2, echo)
	n.reach(0, 1)
	pipe, noPipe := n.trans[0].AppendEntriesPipeline(ServerID(1), n.trans[1].LocalAddr())
	if noPipe == nil {
		defer pipe.Close()
		n.sendTo(pipe, 1)
		<-pipe.Consumer()
	}
	stop()
	n.Must(closer.Close(), "Close")

	if err := n.send(0, 1, fullRequestVote(), new(raft.RequestVoteResponse), nil); err == nil {
		n.Errorf("RequestVote to a closed peer returns no error")
	}
	if noPipe == nil {
		f, err := pipe.AppendEntries(fullAppendEntries(2), new(raft.AppendEntriesResponse))
		if err == nil && f.Error() == nil {
			n.Errorf("AppendEntries over a pipeline to a closed peer has no error")
		}
	}
	n.reach(0, 2)
}

// reach sends RequestVote from one transport to another until a request is answered. It fails the
// check after 50 attempts. On a busy machine single attempts may time out.
func (n *transportProbe) reach(from, to int) {
	const attempts = 50
	var err error
	for range attempts {
		if err = n.send(from, to, fullRequestVote(), new(raft.RequestVoteResponse), nil); err == nil {
			return
		}
	}
	n.Fatalf("RequestVote to a responsive peer has failed %d times: %v", attempts, err)
}

func (n *transportProbe) checkClose() {
	n.open(2, longTimeout)
	closer, ok := n.trans[0].(raft.WithClose)
	if !ok {
		n.Skipf("the transport has no Close")
	}
	arrived := make(chan struct{}, 10)
	n.serve(1, func(raft.RPC) { arrived <- struct{}{} })
	var returned []<-chan struct{}
	for _, e := range exchanges() {
		if n.unsupported(e.request) {
			continue
		}
		returned = append(returned, n.Spawn(func() {
			if err := n.send(0, 1, e.request, zeroResponse(e.request), bytes.NewReader(e.data)); err == nil {
				n.Errorf("%T, which was never answered, returns no error when the transport is closed", e.request)
			}
		}))
		<-arrived
	}
	pipe, err := n.trans[0].AppendEntriesPipeline(ServerID(1), n.trans[1].LocalAddr())
	if err == nil {
		f := n.sendTo(pipe, 1)
		returned = append(returned, n.Spawn(func() {
			if f.Error() == nil {
				n.Errorf("a request of a pipeline, which was never answered, has no error when the transport is closed")
			}
		}))
		<-arrived
	}
	n.Must(closer.Close(), "Close")
	for _, done := range returned {
		<-done
	}
	if err := n.send(0, 1, fullRequestVote(), new(raft.RequestVoteResponse), nil); err == nil {
		n.Errorf("RequestVote of a closed transport returns no error")
	}
	n.Must(closer.Close(), "a second Close")
}
