package raft

import (
	"errors"
	"io"
	"net"
	"testing"
	"time"
)

// To confirm a read, the leader may send a heartbeat to just one voter instead of all. It does so only if that voter's
// answer is enough to complete the read.
func TestLoneConfirmer(t *testing.T) {
	for _, tt := range []struct {
		name, cluster string
		change        func(l *leadership)
		want          ServerID
	}{
		{"three voters", "cluster 3", func(*leadership) {}, "n2"},
		{"two voters", "cluster 2", func(*leadership) {}, "n2"},
		{"four voters", "cluster 4", func(*leadership) {}, ""},
		{"n3 is nearer", "cluster 3", func(l *leadership) { l.peer("n2").roundTrip = time.Millisecond }, "n3"},
		{"n2 is far", "cluster 2", func(l *leadership) { l.peer("n2").roundTrip = loneReadPatience }, ""},
		{"n2 has missed the last round", "cluster 3", func(l *leadership) { l.peer("n2").heartbeatRound-- }, "n3"},
		{"n2 has no vote", "cluster 3", func(l *leadership) { l.peer("n2").server.Suffrage = Nonvoter }, "n3"},
		{"n2 is removed", "cluster 3", func(l *leadership) { l.peer("n2").removal.index = 1 }, "n3"},
		{"the leader has no vote", "cluster 3", func(l *leadership) { l.localID = "n9" }, ""},
		{"no entry of the term is committed", "cluster 3", func(l *leadership) { l.termStart = l.commit + 1 }, ""},
		{"the FSM is behind", "cluster 3", func(l *leadership) { l.commit++ }, ""},
	} {
		l := staged(t, tt.cluster).node("n1").raft.leading
		tt.change(l)
		var got ServerID
		if p := l.loneConfirmer(); p != nil {
			got = p.server.ID
		}
		if got != tt.want {
			t.Errorf("%s: a lone reader asks %q, want %q", tt.name, got, tt.want)
		}
	}
}

// To confirm a read, the leader may send a dedicated heartbeat to a single voter. Only a prompt, successful answer from
// that voter in the leader's term confirms the read (R14, R26). After any other outcome the read waits for a round
// of heartbeats.
func TestLoneRead(t *testing.T) {
	listen := func() *NetworkTransport {
		trans, err := NewTCPTransport("127.0.0.1:0", nil, 3, time.Minute, io.Discard)
		must(t, err)
		t.Cleanup(func() { trans.Close() })
		return trans
	}
	for _, tt := range []struct {
		name        string
		answer      func(*node, *AppendEntriesResponse) (isSent bool)
		isConfirmed bool
	}{
		{"success", func(*node, *AppendEntriesResponse) bool { return true }, true},
		{"refusal", func(_ *node, r *AppendEntriesResponse) bool { r.Success = false; return true }, false},
		{"later term", func(_ *node, r *AppendEntriesResponse) bool { r.Term++; return true }, false},
		{"another member", func(_ *node, r *AppendEntriesResponse) bool { r.ID = []byte("n3"); return true }, false},
		{"a restore begins", func(n *node, _ *AppendEntriesResponse) bool { n.fsm.waiters.hide(true); return true }, false},
		{"silence", func(*node, *AppendEntriesResponse) bool { return false }, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			n, own, voter := staged(t, "cluster 3").node("n1").raft, listen(), listen()
			n.trans, n.leading.peer("n2").server.Address = own, voter.LocalAddr()
			n.readers.lone.enable(n, n.trans)
			n.wakeups.signal = func() { // the round of heartbeats fails
				n.wakeups.take()
				n.leading.reads.fail(ErrLeadershipLost)
			}
			term := n.hard.term
			voter.SetHeartbeatHandler(func(rpc RPC) {
				resp := &AppendEntriesResponse{RPCHeader: RPCHeader{ID: []byte("n2")}, Term: term, Success: true}
				if rpc.Command.(*AppendEntriesRequest).Term != term || tt.answer(n, resp) {
					rpc.Respond(resp, nil)
				}
			})
			// A busy machine can make any answer late, so a case that expects a confirmed read gets up to 1000 attempts.
			// The other cases get three.
			for tries := 0; tries < 3 || tt.isConfirmed && tries < 1000; tries++ {
				opener := &AppendEntriesRequest{Term: term + 1, Leader: []byte("n1")} // This request opens a connection that the read can reuse.
				must(t, own.AppendEntries("n2", voter.LocalAddr(), opener, new(AppendEntriesResponse)))
				n.readers.lone.isBarred.Store(false)
				f := n.api.VerifyLeader().(*verifyFuture)
				if n.readers.waiting() || n.readers.lone.begin(nil) != nil {
					t.Fatal("the first read has not gone alone, or a second one has")
				}
				if isConfirmed := f.Error() == nil; isConfirmed && !tt.isConfirmed {
					t.Fatal("the read is confirmed")
				} else if isConfirmed {
					return
				}
			}
			if tt.isConfirmed {
				t.Error("no read was confirmed")
			}
		})
	}
}

// A caller of VerifyLeader may ask for the result long after the call. The result is then that of the
// leadership in which the call was made.
func TestLoneReadBelongsToItsLeadership(t *testing.T) {
	for want, meanwhile := range map[error]func(n *node){
		ErrLeadershipLost: func(*node) {},
		nil: func(n *node) {
			l := n.leading
			l.sendHeartbeats()
			l.heardFrom(l.peer("n2"), l.now, l.reads.round)
			l.confirmReads()
			l.completeReads()
		},
	} {
		n := staged(t, "cluster 3").node("n1").raft
		n.readers.lone.node = n // without a transport, an attempt to send the heartbeat would panic
		f := n.api.VerifyLeader().(*verifyFuture)
		if f.alone.Load() == nil {
			t.Fatal("the read has not gone alone")
		}
		meanwhile(n)
		n.become(Follower, n.hard.term, "")
		if err := f.Error(); err != want {
			t.Errorf("VerifyLeader returns %v, want %v", err, want)
		}
	}
}

// A lone read gives up on an answer that is late, in whole or in part. Its connection stays open,
// and serves again once the answer has arrived.
func TestLoneReadKeepsTheConnectionOfALateAnswer(t *testing.T) {
	voter, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer voter.Close()
	own, err := NewTCPTransport("127.0.0.1:0", nil, 3, time.Hour, io.Discard)
	must(t, err)
	defer own.Close()
	req, addr, opened := &AppendEntriesRequest{Term: 1, Leader: []byte("n1")}, voter.Addr().String(), make(chan error)
	go func() { opened <- own.AppendEntries("n2", ServerAddress(addr), req, new(AppendEntriesResponse)) }()
	conn, err := voter.Accept()
	must(t, err)
	defer conn.Close()
	const emptyAnswer = "\xa0\x80" // In MessagePack, this is an empty error text and a response without fields.
	_, err = io.WriteString(conn, emptyAnswer)
	must(t, errors.Join(err, <-opened))
	for prompt := range len(emptyAnswer) {
		_, err = io.WriteString(conn, emptyAnswer[:prompt])
		must(t, err)
		if own.core.CallIdle("n2", addr, req, new(AppendEntriesResponse), loneReadPatience) {
			t.Fatalf("%d bytes were accepted as an answer", prompt)
		}
		_, err = io.WriteString(conn, emptyAnswer[prompt:])
		must(t, err)
		for own.core.Stats().Idle == 0 {
			if own.core.Stats().Dialed == 0 {
				t.Fatalf("the connection was closed after %d prompt bytes", prompt)
			}
			time.Sleep(time.Millisecond)
		}
	}
}
