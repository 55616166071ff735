package raft

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft/internal/testkit/race"
	"github.com/hashicorp/raft/internal/transport"
)

// Handling an event may call the service's logger, which may block. A goroutine that serves several
// Raft groups must not stall them all, so it only queues each event for its node. In contrast, the
// read loop of a connection that serves a single node handles events itself.
func TestSharedGoroutinesTakeNoStep(t *testing.T) {
	receive := func(trans Transport) func(*shared) {
		return func(s *shared) {
			s.trans = trans
			takeAppends(s)
			inboxOf(trans).EntriesTaker()(new(AppendEntriesRequest), 0, nil)
		}
	}
	answer := func(pipe *netPipeline) func(*shared) {
		return func(s *shared) { s.newDirectAppend(nil, new(replicatorRequest), pipe).Owner.Publish(nil, nil) }
	}
	network := newPipeNet().transport("a", &NetworkTransportConfig{})
	defer network.Close()
	group, err := network.Group("g")
	must(t, err)
	for _, tt := range []struct {
		name      string
		pass      func(*shared)
		takesStep bool
	}{
		{"a request on the node's own connection", receive(network), true},
		{"a request on a shared connection", receive(group), false},
		{"a response on the node's own connection", answer(&netPipeline{}), true},
		{"a response on a shared connection", answer(&netPipeline{isShared: true}), false},
		{"a flush of the shared log", func(s *shared) {
			s.workers.Add(1)
			(&batchBeginner{node: s, batch: new(batch)}).end(nil)
		}, false},
	} {
		s, tookStep, summoned := withoutMainLoop(), false, false
		s.events.takeSteps, s.events.Summon = func() { tookStep = true }, func() { summoned = true }
		if tt.pass(s); tookStep != tt.takesStep || summoned == tt.takesStep {
			t.Errorf("%s: the sender has taken the step: %t; it has summoned another goroutine: %t", tt.name, tookStep, summoned)
		}
	}
}

// A node that is not handling events queues only a bounded amount of requests (R17), and fails the
// queued requests when it shuts down (R15).
func TestQueuedRequestsAreBoundedAndAnswered(t *testing.T) {
	s := withoutMainLoop()
	network := newPipeNet().transport("a", &NetworkTransportConfig{})
	defer network.Close()
	s.trans = network
	stop := takeAppends(s)
	const cost = maxQueuedAppends / 4
	answers, taken := make(chan RPCResponse, 10), 0
	for take := network.inbox.EntriesTaker(); take != nil && taken < cap(answers); take = network.inbox.EntriesTaker() {
		take(new(AppendEntriesRequest), cost, responseChan(answers))
		taken++
	}
	for _, e := range s.events.Close() {
		s.drop(e)
	}
	if taken != 4 || len(answers) != taken || !errors.Is((<-answers).Error, ErrRaftShutdown) {
		t.Errorf("the node has taken %d requests and refused %d, want 4 of each", taken, len(answers)+1)
	}
	if network.inbox.EntriesTaker() == nil {
		t.Error("requests that were answered still count against the limit")
	}
	if stop(); network.inbox.EntriesTaker() != nil {
		t.Error("a node that has ended still takes requests")
	}
}

// A node sends a response without waiting for a peer that is not reading. The peer later gets the
// responses in request order.
func TestStepRespondsWithoutWaiting(t *testing.T) {
	race.Synctest(t, func(t *testing.T) {
		b, conn := newRawPeer(t)
		defer b.Close()
		defer conn.Close()
		s := withoutMainLoop()
		s.trans = b
		takeAppends(s)
		entries := frame(rpcAppendEntries, &AppendEntriesRequest{Term: 1, PrevLogEntry: 1})
		go conn.Write(slices.Concat(entries, entries, frame(rpcTimeoutNow, &TimeoutNowRequest{}), entries))
		other := <-b.Consumer()
		synctest.Wait()
		var replies []transport.Responder
		for range 3 {
			_, reply := s.events.Take().(*appendRequestEvent).open()
			replies = append(replies, reply)
		}
		for _, i := range []int{1, 0, 2} {
			replies[i].Respond(&AppendEntriesResponse{LastLog: uint64(i)}, nil)
		}
		expectBytes(t, conn, answerFrame(&AppendEntriesResponse{LastLog: 0}))
		expectBytes(t, conn, answerFrame(&AppendEntriesResponse{LastLog: 1}))
		other.Respond(&TimeoutNowResponse{}, nil)
		expectBytes(t, conn, answerFrame(&TimeoutNowResponse{}))
		expectBytes(t, conn, answerFrame(&AppendEntriesResponse{LastLog: 2}))
	})
}

// A node takes the next request from the transport's Consumer channel only once it has begun to
// handle the previous request.
func TestBusyNodeTakesOneRequest(t *testing.T) {
	race.Synctest(t, func(t *testing.T) {
		n := staged(t, "cluster 3").node("n2").raft
		n.openMailbox()
		requests := make(chan RPC, 2)
		requests <- RPC{}
		requests <- RPC{}
		n.requests = requests
		// The test now acts as a goroutine that is handling the node's events.
		n.events.Put(proposalsEvent{})
		woke := make(chan bool, 1)
		go func() { n.awaitSummons(); woke <- true }()
		if synctest.Wait(); len(woke) > 0 || len(requests) != 1 {
			t.Errorf("the node's own goroutine has gone on: %t; %d requests are left", len(woke) > 0, len(requests))
		}
		n.summon()
	})
}
