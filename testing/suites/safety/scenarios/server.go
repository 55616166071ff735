package main

import (
	"fmt"
	"time"

	"github.com/hashicorp/raft"
)

// server is a node of the library under test.
type server struct {
	*raft.Raft // nil until start
	stage      *stage
	id         raft.ServerID
	addr       raft.ServerAddress
	conf       *raft.Config
	machine    *machine
	disk       *disk
	transport  raft.Transport
}

func addressOf(id raft.ServerID) raft.ServerAddress { return "addr-" + raft.ServerAddress(id) }

// timeouts sets all the timeouts of elections and leases.
func (n *server) timeouts(d time.Duration) {
	n.conf.HeartbeatTimeout, n.conf.ElectionTimeout, n.conf.LeaderLeaseTimeout = d, d, d
}

func (n *server) start() (err error) {
	n.Raft, err = raft.NewRaft(n.conf, n.machine, n.disk.logs, n.disk.stable, n.disk.snaps, n.transport)
	return err
}

// startAmong starts a server whose log has only a configuration, in term 1. Its timeouts are so
// long that it starts no election by itself, so the history can act as the other members.
func (n *server) startAmong(members raft.Configuration) {
	n.timeouts(time.Minute)
	n.stage.must(n.disk.logs.StoreLog(&raft.Log{Index: 1, Term: 1, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(members)}))
	n.stage.must(n.disk.stable.SetUint64([]byte("CurrentTerm"), 1))
	n.stage.must(n.start())
}

// headerOf returns the header of the messages that a server sends through a transport.
func headerOf(t raft.Transport, id raft.ServerID) raft.RPCHeader {
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(id), Addr: t.EncodePeer(id, t.LocalAddr())}
}

// voters returns a configuration of voters.
func voters(ids ...raft.ServerID) (c raft.Configuration) {
	for _, id := range ids {
		c.Servers = append(c.Servers, raft.Server{Suffrage: raft.Voter, ID: id, Address: addressOf(id)})
	}
	return c
}

// command returns a log entry of type LogCommand.
func command(index, term uint64, data string) *raft.Log {
	return &raft.Log{Index: index, Term: term, Type: raft.LogCommand, Data: []byte(data)}
}

// commandsOf returns log entries with the indexes first to last, each with a distinct command.
func commandsOf(first, last, term uint64, name string) (list []*raft.Log) {
	for i := first; i <= last; i++ {
		list = append(list, command(i, term, fmt.Sprintf("%s-%d", name, i)))
	}
	return list
}
