package raft

import (
	"bytes"
	"testing"
)

// A transport may modify the entries of a request, so it gets copies and its entries are copied. No
// step makes these copies, because heartbeats would wait for a large entry.
func TestStepsCopyNoEntries(t *testing.T) {
	s := staged(t, "cluster 2")
	leader, follower := s.node("n1"), s.node("n2").raft
	var sent *AppendEntriesRequest
	s.sending = func(_, _ ServerID, cmd any) {
		if req, ok := cmd.(*AppendEntriesRequest); ok && len(req.Entries) > 0 {
			sent = req
		}
	}
	data := leader.apply(string(bytes.Repeat([]byte("large"), 1<<19))).log.Data
	if sent == nil || !sameBytes(sent.Entries[0].Data, data) {
		t.Fatal("the leader's step has not sent the entry of its log")
	}
	queued := *sent
	handed := leader.raft.handOut(&replicatorRequest{req: &queued})
	rpc := follower.withOwnEntries(RPC{Command: handed, RespChan: make(chan RPCResponse, 1)})
	own := rpc.Command.(*AppendEntriesRequest).Entries[0]
	if sameBytes(handed.Entries[0].Data, data) || sameBytes(own.Data, handed.Entries[0].Data) || !bytes.Equal(own.Data, data) {
		t.Error("the transport shares the entry with a node, or the entry has changed")
	}
	if follower.step(rpc, s.now); !sameBytes(follower.log.recent(own.Index, own.Index, 1, 1)[0].Data, own.Data) {
		t.Error("the follower's step has copied the entry")
	}
}
