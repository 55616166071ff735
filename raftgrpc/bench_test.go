package raftgrpc_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// BenchmarkExchange compares this transport with the TCP transport, on AppendEntries to a server
// that answers at once.
func BenchmarkExchange(b *testing.B) {
	for _, kind := range []string{"tcp", "grpc"} {
		for _, entries := range []int{0, 1, 64} {
			req := &raft.AppendEntriesRequest{ProtocolVersion: 3, ID: []byte("n1"), Addr: []byte("a"), Term: 1, PrevLogEntry: 1}
			for i := range entries {
				req.Entries = append(req.Entries, &raft.Log{Index: uint64(i + 2), Term: 1, Data: make([]byte, 256), AppendedAt: time.Now()})
			}
			b.Run(fmt.Sprintf("transport=%s/entries=%d/call", kind, entries), func(b *testing.B) {
				from, to := openPair(b, kind)
				b.ReportAllocs()
				for b.Loop() {
					if err := from.AppendEntries("n2", to, req, new(raft.AppendEntriesResponse)); err != nil {
						b.Fatal(err)
					}
				}
			})
			b.Run(fmt.Sprintf("transport=%s/entries=%d/pipeline", kind, entries), func(b *testing.B) {
				from, to := openPair(b, kind)
				pipe, err := from.AppendEntriesPipeline("n2", to)
				if err != nil {
					b.Fatal(err)
				}
				defer pipe.Close()
				b.ReportAllocs()
				for b.Loop() {
					if _, err := pipe.AppendEntries(req, new(raft.AppendEntriesResponse)); err != nil {
						b.Fatal(err)
					}
					if err := (<-pipe.Consumer()).Error(); err != nil {
						b.Fatal(err)
					}
				}
			})
		}
	}
}

// openPair opens a client transport, and a server transport that answers every request. It returns
// the client and the server's address.
func openPair(b *testing.B, kind string) (raft.Transport, raft.ServerAddress) {
	openOne := func() raft.Transport {
		if kind == "grpc" {
			return open(b)
		}
		trans, err := raft.NewTCPTransportWithLogger("127.0.0.1:0", nil, 3, 10*time.Second, hclog.NewNullLogger())
		if err != nil {
			b.Fatal(err)
		}
		b.Cleanup(func() { trans.Close() })
		return trans
	}
	from, to := openOne(), openOne()
	answer(b, to, func(rpc raft.RPC) { rpc.Respond(&raft.AppendEntriesResponse{Term: 1, Success: true}, nil) })
	return from, to.LocalAddr()
}
