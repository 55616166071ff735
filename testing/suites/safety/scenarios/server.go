package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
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
	fsm        raft.FSM // defaults to the machine field; a scenario may set its own FSM
	disk       *disk
	end        *endpoint
	transport  raft.Transport // defaults to the end field; a scenario may set its own transport
	tracker    raft.LogStore  // if set, replaces the disk's log store
}

// server returns a node that has not been started. Its timeouts are so long that it starts no
// election by itself.
func (s *stage) server(id raft.ServerID) *server {
	conf := raft.DefaultConfig()
	conf.LocalID = id
	conf.LogOutput = s.log
	conf.CommitTimeout = 10 * time.Millisecond
	n := &server{stage: s, id: id, addr: addressOf(id), conf: conf, machine: new(machine), disk: newDisk()}
	n.fsm = n.machine
	n.end = s.net.join(id, n.addr)
	n.transport = n.end
	n.timeouts(time.Minute)
	return n
}

func addressOf(id raft.ServerID) raft.ServerAddress { return "addr-" + raft.ServerAddress(id) }

// timeouts sets all the timeouts of elections and leases.
func (n *server) timeouts(d time.Duration) *server {
	n.conf.HeartbeatTimeout, n.conf.ElectionTimeout, n.conf.LeaderLeaseTimeout = d, d, d
	return n
}

// holds stores the given entries in the log of a node that has not started yet. It also sets the
// stored term to the term of the last entry.
func (n *server) holds(entries ...*raft.Log) *server {
	n.stage.must(n.disk.logs.StoreLogs(entries))
	return n.inTerm(entries[len(entries)-1].Term)
}

// inTerm sets the stored term of a node that has not started yet.
func (n *server) inTerm(term uint64) *server {
	n.stage.must(n.disk.stable.SetUint64([]byte("CurrentTerm"), term))
	return n
}

// start starts the node.
func (n *server) start() *server {
	n.stage.must(n.tryStart())
	return n
}

func (n *server) tryStart() error {
	logs := n.tracker
	if logs == nil {
		logs = n.disk.logs
	}
	r, err := raft.NewRaft(n.conf, n.fsm, logs, n.disk.stable, n.disk.snaps, n.transport)
	n.Raft = r
	return err
}

// restarted returns a new node with this node's ID and the given disk. The old node keeps
// running, but can no longer be reached.
func (n *server) restarted(d *disk) *server {
	next := n.stage.server(n.id)
	next.disk = d
	return next
}

// shown waits until the FSM's state consists of exactly these commands.
func (n *server) shown(commands ...string) {
	n.stage.await(fmt.Sprintf("the FSM of %s to hold %q", n.id, commands), func() bool {
		return same(n.machine.commands(), commands...)
	})
}

// leads makes the node the leader of a new term. The given peer first claims the leadership, and
// then transfers it to the node.
func (n *server) leads(by *peer) {
	by.heartbeat(n, n.CurrentTerm()+1)
	by.timeoutNow(n)
	n.stage.await("the node to lead", func() bool { return n.State() == raft.Leader })
}

// settled waits until the leader has committed and applied an entry of its own term.
func (n *server) settled() { n.stage.succeed(n.Barrier(patience)) }

// peer is another server of the cluster, which follows a script. By default it is a
// follower that grants and accepts everything.
type peer struct {
	*endpoint
	stage *stage
	on    reaction // overrides the default answers; may be nil
	seen  record
}

// reaction is a scripted answer to a request. If it returns nil and no error, the peer gives
// its default answer. It may block, and may be called concurrently.
type reaction func(req any) (any, error)

func (s *stage) peer(id raft.ServerID) *peer {
	p := &peer{stage: s, endpoint: s.net.join(id, addressOf(id))}
	p.script = p.answer
	return p
}

// behave sets the peer's reaction to later requests. Nil restores the default.
func (p *peer) behave(on reaction) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.on = on
}

func (p *peer) answer(req any, body io.Reader) (any, error) {
	p.seen.add(req)
	p.mu.Lock()
	on := p.on
	p.mu.Unlock()
	if on != nil {
		if answer, err := on(req); answer != nil || err != nil {
			return answer, err
		}
	}
	switch req := req.(type) {
	case *raft.AppendEntriesRequest:
		return p.accept(req), nil
	case *raft.RequestVoteRequest:
		return &raft.RequestVoteResponse{RPCHeader: p.header(), Term: req.Term, Granted: true}, nil
	case *raft.RequestPreVoteRequest:
		return &raft.RequestPreVoteResponse{RPCHeader: p.header(), Term: req.Term, Granted: true}, nil
	case *raft.InstallSnapshotRequest:
		_, err := io.Copy(io.Discard, body)
		return &raft.InstallSnapshotResponse{Term: req.Term, Success: err == nil}, err
	case *raft.TimeoutNowRequest:
		return &raft.TimeoutNowResponse{}, nil
	default:
		return nil, fmt.Errorf("unexpected %T", req)
	}
}

// accept returns the answer of a follower that has stored the request's entries.
func (p *peer) accept(req *raft.AppendEntriesRequest) *raft.AppendEntriesResponse {
	return &raft.AppendEntriesResponse{
		RPCHeader: p.header(), Term: req.Term, Success: true,
		LastLog: req.PrevLogEntry + uint64(len(req.Entries)),
	}
}

// refuse returns the rejection that a follower sends if its log does not match the request. The
// parameter last is the follower's last log index.
func (p *peer) refuse(req *raft.AppendEntriesRequest, last uint64) *raft.AppendEntriesResponse {
	return &raft.AppendEntriesResponse{RPCHeader: p.header(), Term: req.Term, LastLog: last, NoRetryBackoff: true}
}

// ahead returns the answer of a server that is in a newer term.
func (p *peer) ahead(term uint64) *raft.AppendEntriesResponse {
	return &raft.AppendEntriesResponse{RPCHeader: p.header(), Term: term}
}

func (p *peer) header() raft.RPCHeader {
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(p.id), Addr: []byte(p.addr)}
}

// append sends entries as a leader does.
func (p *peer) append(to *server, term, prev, prevTerm, commit uint64, entries ...*raft.Log) *raft.AppendEntriesResponse {
	resp, err := p.tryAppend(to, term, prev, prevTerm, commit, entries...)
	p.stage.must(err)
	return resp
}

func (p *peer) tryAppend(to *server, term, prev, prevTerm, commit uint64, entries ...*raft.Log) (*raft.AppendEntriesResponse, error) {
	var resp raft.AppendEntriesResponse
	err := p.AppendEntries(to.id, to.addr, &raft.AppendEntriesRequest{
		RPCHeader: p.header(), Term: term,
		PrevLogEntry: prev, PrevLogTerm: prevTerm, LeaderCommitIndex: commit, Entries: entries,
	}, &resp)
	return &resp, err
}

// heartbeat sends a heartbeat, by which the peer claims to lead a term.
func (p *peer) heartbeat(to *server, term uint64) { p.append(to, term, 0, 0, 0) }

// asksVote asks for a vote and reports whether it was granted.
func (p *peer) asksVote(to *server, term, last, lastTerm uint64) bool {
	var resp raft.RequestVoteResponse
	p.stage.must(p.RequestVote(to.id, to.addr, p.voteRequest(term, last, lastTerm), &resp))
	return resp.Granted
}

func (p *peer) voteRequest(term, last, lastTerm uint64) *raft.RequestVoteRequest {
	return &raft.RequestVoteRequest{
		RPCHeader: p.header(), Term: term, LastLogIndex: last, LastLogTerm: lastTerm,
	}
}

func (p *peer) timeoutNow(to *server) {
	p.stage.must(p.TimeoutNow(to.id, to.addr, &raft.TimeoutNowRequest{RPCHeader: p.header()}, new(raft.TimeoutNowResponse)))
}

// sendSnapshot sends the server a snapshot of an FSM that has applied the given commands.
func (p *peer) sendSnapshot(to *server, term, index, indexTerm uint64, conf raft.Configuration, commands ...string) *raft.InstallSnapshotResponse {
	state := encodeState(commands...)
	resp, err := p.trySnapshot(to, p.snapshotRequest(term, index, indexTerm, conf, len(state)), bytes.NewReader(state))
	p.stage.must(err)
	return resp
}

func (p *peer) trySnapshot(to *server, req *raft.InstallSnapshotRequest, state io.Reader) (*raft.InstallSnapshotResponse, error) {
	var resp raft.InstallSnapshotResponse
	err := p.InstallSnapshot(to.id, to.addr, req, &resp, state)
	return &resp, err
}

func (p *peer) snapshotRequest(term, index, indexTerm uint64, conf raft.Configuration, size int) *raft.InstallSnapshotRequest {
	return &raft.InstallSnapshotRequest{
		RPCHeader: p.header(), SnapshotVersion: 1, Term: term,
		LastLogIndex: index, LastLogTerm: indexTerm,
		Configuration: raft.EncodeConfiguration(conf), ConfigurationIndex: 1, Size: int64(size),
	}
}

var errRefused = errors.New("the peer does not answer")

// silent is a reaction that fails every request.
func silent(any) (any, error) { return nil, errRefused }

// voters returns a configuration of voters.
func voters(ids ...raft.ServerID) (c raft.Configuration) {
	for _, id := range ids {
		c.Servers = append(c.Servers, raft.Server{Suffrage: raft.Voter, ID: id, Address: addressOf(id)})
	}
	return c
}

// withNonvoters adds non-voters to a configuration.
func withNonvoters(c raft.Configuration, ids ...raft.ServerID) raft.Configuration {
	for _, id := range ids {
		c.Servers = append(c.Servers, raft.Server{Suffrage: raft.Nonvoter, ID: id, Address: addressOf(id)})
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

// configured returns a log entry with a configuration.
func configured(index, term uint64, c raft.Configuration) *raft.Log {
	return &raft.Log{Index: index, Term: term, Type: raft.LogConfiguration, Data: raft.EncodeConfiguration(c)}
}

// logOf returns a log that begins with a configuration, in term 1.
func logOf(c raft.Configuration, rest ...*raft.Log) []*raft.Log {
	return append([]*raft.Log{configured(1, 1, c)}, rest...)
}
