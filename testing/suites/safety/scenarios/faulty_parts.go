package main

import (
	"bytes"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// This file has the histories in which a part of the service fails once.
var faultyParts = []history{
	{"W9", "a received snapshot can't be opened at once, and the next leader sends entries", snapshotOpensLate},
	{"W10", "a write to a pipeline's connection times out half way", writeFailsHalfway},
}

// busySnapshots is a custom snapshot store whose first Open fails.
type busySnapshots struct {
	raft.SnapshotStore
	hasFailed atomic.Bool
}

func (b *busySnapshots) Create(version raft.SnapshotVersion, index, term uint64, conf raft.Configuration, confIndex uint64, trans raft.Transport) (raft.SnapshotSink, error) {
	sink, err := b.SnapshotStore.Create(version, index, term, conf, confIndex, trans)
	return struct{ raft.SnapshotSink }{sink}, err // the library must not recognize its own sink
}

func (b *busySnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	if !b.hasFailed.Swap(true) {
		return nil, nil, errors.New("the store is busy")
	}
	return b.SnapshotStore.Open(id)
}

// snapshotOpensLate matters to an FSM with incremental snapshots. Its next increment would be added
// to a snapshot whose state it never had.
func snapshotOpensLate(d *deployment) {
	members := voters("n", "b", "c")
	n := d.process("n")
	n.conf.NoSnapshotRestoreOnStart, n.disk.snaps = true, &busySnapshots{SnapshotStore: n.disk.snaps}
	n.startAmong(members)
	b, c := d.process("b").transport, d.process("c").transport
	state := encodeState("from the snapshot")
	_ = b.InstallSnapshot(n.id, n.addr, &raft.InstallSnapshotRequest{ // the follower may report the failure
		RPCHeader: headerOf(b, "b"), SnapshotVersion: 1, Term: 2, LastLogIndex: 5, LastLogTerm: 2,
		Configuration: raft.EncodeConfiguration(members), ConfigurationIndex: 1, Size: int64(len(state)),
	}, new(raft.InstallSnapshotResponse), bytes.NewReader(state))
	time.Sleep(200 * time.Millisecond)
	d.must(c.AppendEntries(n.id, n.addr, &raft.AppendEntriesRequest{
		RPCHeader: headerOf(c, "c"), Term: 3, PrevLogEntry: 1, PrevLogTerm: 1, LeaderCommitIndex: 6,
		Entries: append(commandsOf(2, 5, 2, "x"), command(6, 3, "last")),
	}, new(raft.AppendEntriesResponse)))
	d.heals(func() string {
		if !slices.Contains(n.machine.commands(), "last") {
			return "the follower applies nothing any more"
		}
		return ""
	})
	if listed, _ := n.disk.snaps.List(); len(listed) > 0 && n.machine.commands()[0] != "from the snapshot" {
		d.violated("the FSM goes on from its old state, although the store lists the snapshot first")
	}
}

// stallingPort dials connections whose first write times out half way.
type stallingPort struct {
	*port
	afterFailure *atomic.Int64 // the bytes that were written to a connection after its failure
}

func (p stallingPort) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	c, err := p.port.Dial(to, timeout)
	return &stallingConn{Conn: c, afterFailure: p.afterFailure}, err
}

type stallingConn struct {
	net.Conn
	hasFailed    atomic.Bool
	afterFailure *atomic.Int64
}

func (c *stallingConn) Write(b []byte) (int, error) {
	if c.hasFailed.Swap(true) {
		c.afterFailure.Add(int64(len(b)))
		return c.Conn.Write(b)
	}
	n, _ := c.Conn.Write(b[:len(b)/2])
	time.Sleep(settle) // the next request arrives meanwhile
	return n, os.ErrDeadlineExceeded
}

// writeFailsHalfway leaves the peer with part of a request. It would take further bytes for the
// rest.
func writeFailsHalfway(d *deployment) {
	raft.NewNetworkTransport(d.net.listen("receiver"), 3, prompt, d.log)
	stream := stallingPort{d.net.listen("sender"), new(atomic.Int64)}
	sender := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: stream, Timeout: prompt, MaxRPCsInFlight: 4, Logger: hclog.New(&hclog.LoggerOptions{Output: d.log}),
	})
	pipe, err := sender.AppendEntriesPipeline("receiver", "receiver")
	d.must(err)
	for _, entry := range commandsOf(1, 2, 1, "x") {
		req := &raft.AppendEntriesRequest{Term: 1, PrevLogEntry: entry.Index - 1, Entries: []*raft.Log{entry}}
		if _, err := pipe.AppendEntries(req, new(raft.AppendEntriesResponse)); err != nil {
			break
		}
		time.Sleep(time.Millisecond)
	}
	time.Sleep(time.Second)
	if stream.afterFailure.Load() > 0 {
		d.violated("the next request is written to the same connection")
	}
}
