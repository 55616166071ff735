package main

import (
	"context"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	metrics "github.com/armon/go-metrics"
	"github.com/hashicorp/raft"
)

// This file has the histories that can't run in virtual time. A read without concurrent reads takes
// a shortcut only over real TCP connections, and a library may call a metrics sink under a lock.
var inRealTime = []history{
	{"W11a", "a leader with one reader is deposed between two heartbeats", deposedLoneReader},
	{"W11b", "the answers to a lone read come 50 ms late", lateAnswers},
	{"W11c", "VerifyLeader is called on a leader that is cut off; the caller waits only after its next election", verifiedAcrossTerms},
	{"W12", "a burst of calls, with a metrics sink that needs a millisecond for each counter", slowSink},
}

// loneReadRounds is how often a history of lone reads is repeated. A round misses the shortcut if
// the machine is busy at that moment.
const loneReadRounds = 4

// tcpCluster is a leader and two scripted followers, connected by TCP. The leader's heartbeats are
// seconds apart, so it learns of a change only by a read.
type tcpCluster struct {
	leader   *server
	follower *raft.NetworkTransport // of the server b
	answers  gate                   // holds back the followers' answers

	// If newerTerm is not 0, the followers have elected another leader in that term.
	newerTerm atomic.Uint64

	hangUps atomic.Int64 // how many connections to the followers the leader has closed
}

func (s *stage) tcpCluster() *tcpCluster {
	c := &tcpCluster{leader: newDeployment(s).configure("n")}
	own, err := raft.NewTCPTransport("127.0.0.1:0", nil, 64, time.Minute, s.log)
	s.must(err)
	c.leader.transport, c.leader.conf.CommitTimeout = own, time.Minute
	members := raft.Configuration{Servers: []raft.Server{{ID: "n", Address: own.LocalAddr()}}}
	for _, id := range []raft.ServerID{"c", "b"} {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		s.must(err)
		c.follower = raft.NewNetworkTransport(watchedListener{listener, &c.hangUps}, 3, time.Minute, s.log)
		members.Servers = append(members.Servers, raft.Server{ID: id, Address: c.follower.LocalAddr()})
		go c.follow(c.follower, id)
	}
	c.leader.startAmong(members)
	c.elect()
	return c
}

// follow answers a transport's requests like a follower that grants every vote and accepts every
// entry.
func (c *tcpCluster) follow(t raft.Transport, id raft.ServerID) {
	header := headerOf(t, id)
	for rpc := range t.Consumer() {
		switch req := rpc.Command.(type) {
		case *raft.AppendEntriesRequest:
			resp := &raft.AppendEntriesResponse{RPCHeader: header, Term: req.Term, Success: true, LastLog: req.PrevLogEntry + uint64(len(req.Entries))}
			if term := c.newerTerm.Load(); term != 0 {
				resp.Term, resp.Success = term, false
			}
			c.answers.pass()
			rpc.Respond(resp, nil)
		case *raft.RequestVoteRequest:
			rpc.Respond(&raft.RequestVoteResponse{RPCHeader: header, Term: req.Term, Granted: true}, nil)
		case *raft.RequestPreVoteRequest:
			rpc.Respond(&raft.RequestPreVoteResponse{RPCHeader: header, Term: req.Term, Granted: true}, nil)
		default:
			rpc.Respond(nil, fmt.Errorf("unexpected %T", req))
		}
	}
}

// depose sends the leader a heartbeat of the next term.
func (c *tcpCluster) depose() {
	n := c.leader
	req := &raft.AppendEntriesRequest{RPCHeader: headerOf(c.follower, "b"), Term: n.CurrentTerm() + 1}
	n.stage.must(c.follower.AppendEntries(n.id, n.transport.LocalAddr(), req, new(raft.AppendEntriesResponse)))
}

// elect makes the server lead a new term, and reads until its connections are warm and idle.
func (c *tcpCluster) elect() {
	n, s := c.leader, c.leader.stage
	c.depose()
	req := &raft.TimeoutNowRequest{RPCHeader: headerOf(c.follower, "b")}
	s.must(c.follower.TimeoutNow(n.id, n.transport.LocalAddr(), req, new(raft.TimeoutNowResponse)))
	s.await("the node to lead", func() bool { return n.State() == raft.Leader })
	s.succeed(n.Barrier(patience))
	for range 5 {
		s.succeed(n.VerifyLeader())
		time.Sleep(10 * time.Millisecond)
	}
}

// watchedListener is a StreamLayer that counts the accepted connections which have ended.
type watchedListener struct {
	net.Listener
	hangUps *atomic.Int64
}

func (l watchedListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	return watchedConn{c, l.hangUps}, err
}

func (watchedListener) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	return net.DialTimeout("tcp", string(to), timeout)
}

type watchedConn struct {
	net.Conn
	hangUps *atomic.Int64
}

func (c watchedConn) Close() error {
	c.hangUps.Add(1)
	return c.Conn.Close()
}

// readLate makes a read whose answers come 50 ms late.
func (c *tcpCluster) readLate() {
	c.answers.shut()
	time.AfterFunc(50*time.Millisecond, c.answers.open)
	c.leader.stage.succeed(c.leader.VerifyLeader())
	time.Sleep(settle)
}

// reads returns the server's ways to begin a linearizable read.
func (n *server) reads() map[string]func() error {
	ways := map[string]func() error{"VerifyLeader": func() error { return n.VerifyLeader().Error() }}
	if r, ok := any(n.Raft).(interface {
		ReadIndex(context.Context) (uint64, error)
	}); ok {
		ways["ReadIndex"] = func() error {
			_, err := r.ReadIndex(context.Background())
			return err
		}
	}
	return ways
}

// deposedLoneReader reads on a leader whose followers have elected another. They say so, or are
// silent. The last read before may have left a late answer in a connection.
func deposedLoneReader(d *deployment) {
	for round := range 2 * loneReadRounds {
		for way := range new(server).reads() {
			c := d.tcpCluster()
			if round%4 >= 2 {
				c.readLate()
			}
			if c.newerTerm.Store(c.leader.CurrentTerm() + 1); round%2 == 1 {
				c.answers.shut()
			}
			if err, ended := ends(settle, c.leader.reads()[way]); ended && err == nil {
				d.violated("%s succeeds on the deposed leader", way)
			}
		}
	}
}

func lateAnswers(d *deployment) {
	c := d.tcpCluster()
	for range 2 * loneReadRounds {
		c.readLate()
	}
	if c.hangUps.Load() > 0 {
		d.violated("the leader closes healthy connections")
	}
}

func verifiedAcrossTerms(d *deployment) {
	for range loneReadRounds {
		c := d.tcpCluster()
		c.answers.shut()
		verified := c.leader.VerifyLeader()
		time.Sleep(settle) // let the call reach the node's main loop
		c.depose()
		time.Sleep(settle)
		c.answers.open()
		c.elect()
		if d.mustEnd(verified.Error, "VerifyLeader") == nil {
			d.violated("VerifyLeader succeeds, although the leadership was lost meanwhile")
		}
	}
}

type slowCounters struct{ metrics.BlackholeSink }

func (*slowCounters) IncrCounterWithLabels([]string, float32, []metrics.Label) {
	time.Sleep(time.Millisecond)
}

// slowSink may slow the callers down. The sink needs more than twice the timeouts for all counters.
func slowSink(d *deployment) {
	_, err := metrics.NewGlobal(&metrics.Config{FilterDefault: true, TimerGranularity: time.Millisecond}, new(slowCounters))
	d.must(err)
	d.prepare = func(n *server) { n.timeouts(2 * time.Second) }
	leader := d.found(abc...)
	defer d.keeps(leader)()
	d.burst(leader, 8000, 8, 0, func() {})
	d.work(leader)
}
