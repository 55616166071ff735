package raft

import (
	"cmp"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/testkit/race"
)

// This file tests how clusters of one server merge (R24).

// Two servers are each bootstrapped as a single-server cluster. The clusters merge when one server
// adds the other, or when each adds the other. They do not merge if data would be lost.
func TestLoneLeadersBecomeOneCluster(t *testing.T) {
	for _, how := range []string{"one adds the other", "each adds the other", "the other has data"} {
		t.Run(how, func(t *testing.T) {
			both, hasData := how == "each adds the other", how == "the other has data"
			race.Synctest(t, func(t *testing.T) {
				rafts, fsms, addrs := make([]*Raft, 2), make([]*journal, 2), make([]ServerAddress, 2)
				var transports []*InmemTransport
				for i, id := range []ServerID{"a", "b"} {
					conf, store, snaps := DefaultConfig(), NewInmemStore(), NewInmemSnapshotStore()
					conf.LocalID, conf.Logger = id, nullLogger
					addr, trans := NewInmemTransport("")
					addrs[i], fsms[i], transports = addr, new(journal), append(transports, trans)
					must(t, BootstrapCluster(conf, store, store, snaps, trans, Configuration{Servers: []Server{{ID: id, Address: addr}}}))
					r, err := NewRaft(conf, fsms[i], store, store, snaps, trans)
					must(t, err)
					<-r.LeaderCh()
					must(t, r.Barrier(0).Error())
					rafts[i] = r
				}
				transports[0].Connect(addrs[1], transports[1])
				transports[1].Connect(addrs[0], transports[0])
				if hasData {
					must(t, rafts[1].Apply([]byte("y"), 0).Error())
				}
				time.Sleep(time.Minute)
				f := rafts[0].AddVoter("b", addrs[1], 0, 0)
				if both {
					// The call may fail, because only one of the two stays the leader.
					_ = rafts[1].AddVoter("a", addrs[0], 0, 0).Error()
				}
				if err := f.Error(); err != nil && !both {
					t.Error(err)
				}
				time.Sleep(time.Minute)
				// A merge would lose b's data or make the servers diverge, so b must stay separate.
				if hasData {
					err := rafts[0].Apply([]byte("x"), 0).Error()
					must(t, rafts[1].Apply([]byte("z"), 0).Error())
					must(t, errors.Join(rafts[0].Shutdown().Error(), rafts[1].Shutdown().Error()))
					if !errors.Is(err, ErrLeadershipLost) || !slices.Equal(fsms[1].cmds, []string{"y", "z"}) {
						t.Errorf("a write on a returned %v and b has %q; want ErrLeadershipLost and only b's own commands", err, fsms[1].cmds)
					}
					return
				}
				leader := rafts[0]
				if leader.State() != Leader {
					leader = rafts[1]
				}
				must(t, leader.Apply([]byte("x"), 0).Error())
				time.Sleep(time.Minute)
				for i, r := range rafts {
					must(t, r.Shutdown().Error())
					if !slices.Equal(fsms[i].cmds, []string{"x"}) || len(r.GetConfiguration().Configuration().voters()) != 2 {
						t.Errorf("%v has %q and %+v", r, fsms[i].cmds, r.GetConfiguration().Configuration())
					}
				}
			})
		})
	}
}

// anonymousTransport drops the fields that requests with entries did not have before hashicorp/raft
// v1.3.7, and names its sender by the address of its listener.
type anonymousTransport struct {
	Transport
	listener ServerAddress
}

func (anonymousTransport) AppendEntriesPipeline(ServerID, ServerAddress) (AppendPipeline, error) {
	return nil, ErrPipelineReplicationNotSupported
}

func (a anonymousTransport) AppendEntries(id ServerID, to ServerAddress, req *AppendEntriesRequest, resp *AppendEntriesResponse) error {
	time.Sleep(time.Millisecond)
	err := a.Transport.AppendEntries(id, to, &AppendEntriesRequest{
		RPCHeader: RPCHeader{ProtocolVersion: req.ProtocolVersion}, Term: req.Term, Leader: []byte(a.listener),
		PrevLogEntry: req.PrevLogEntry, PrevLogTerm: req.PrevLogTerm, Entries: req.Entries, LeaderCommitIndex: req.LeaderCommitIndex,
	}, resp)
	resp.RPCHeader, resp.Cluster = RPCHeader{ProtocolVersion: req.ProtocolVersion}, 0
	return err
}

func TestLoneLeadersKnowEachOtherByAddress(t *testing.T) {
	ids, addrs := []ServerID{"a", "b"}, []ServerAddress{"a:1", "b:1"}
	for _, tt := range []struct {
		listeners         []ServerAddress
		haveWrite, merges bool
	}{
		{addrs, false, true},
		{[]ServerAddress{"0.0.0.0:1", "0.0.0.0:1"}, false, true},
		{[]ServerAddress{"0.0.0.0:1", "0.0.0.0:1"}, true, false},
		{[]ServerAddress{"0.0.0.0:3", "0.0.0.0:1"}, false, false},
		{[]ServerAddress{"c:1", "b:1"}, false, false},
	} {
		race.Synctest(t, func(t *testing.T) {
			var rafts [2]*Raft
			var transports [2]*InmemTransport
			for i, id := range ids {
				conf, store := DefaultConfig(), NewInmemStore()
				conf.LocalID, conf.Logger = id, nullLogger
				_, transports[i] = NewInmemTransport(addrs[i])
				r, err := NewRaft(conf, new(journal), store, store, NewDiscardSnapshotStore(), anonymousTransport{transports[i], tt.listeners[i]})
				must(t, err)
				defer func() { must(t, r.Shutdown().Error()) }()
				must(t, r.BootstrapCluster(Configuration{Servers: []Server{{ID: id, Address: addrs[i]}}}).Error())
				<-r.LeaderCh()
				if tt.haveWrite {
					must(t, r.Apply([]byte(id), 0).Error())
				}
				rafts[i] = r
			}
			for i, r := range rafts {
				transports[i].Connect(addrs[1-i], transports[1-i])
				r.AddVoter(ids[1-i], addrs[1-i], 0, 0)
			}
			time.Sleep(time.Minute)
			if merged := rafts[0].State() == Follower || rafts[1].State() == Follower; merged != tt.merges {
				t.Errorf("%+v: merged is %t", tt, merged)
			}
		})
	}
}

// A follower can't tell two leaders apart that have no IDs, and advertise the same address.
func TestLeaderWithAFollowerGivesWayToARivalAtItsAddress(t *testing.T) {
	for _, tt := range []struct {
		name, write string
		entry       func(own Log) Log // the rival's entry in place of the addition of the follower
		givesWay    bool
	}{
		{"neither has a command", "", func(e Log) Log { e.Data = EncodeConfiguration(Configuration{[]Server{{Voter, "x", "x"}}}); return e }, true},
		{"the follower would miss a command", "", func(e Log) Log { e.Type = LogCommand; return e }, false},
		{"the leader has a command", "apply n1 x", func(e Log) Log { e.Type, e.Data = LogNoop, nil; return e }, false},
		{"the leader has dialed itself", "", func(e Log) Log { return e }, false},
	} {
		s := staged(t, "cluster 1")
		for _, line := range []string{"add n2", "change n1 add n2", "run", cmp.Or(tt.write, "run"), "run"} {
			s.do(strings.Fields(line))
		}
		n1 := s.node("n1")
		entry := tt.entry(*n1.disk.entry(3))
		n1.receive(&AppendEntriesRequest{
			RPCHeader: RPCHeader{ProtocolVersion: 3}, Term: 2, Leader: n1.raft.header.Addr, PrevLogEntry: 2, PrevLogTerm: 2,
			Entries: []*Log{&entry, {Index: 4, Term: 2, Type: LogNoop}},
		}, nil, func(any, error) {})
		if givesWay := n1.raft.state != Leader; givesWay != tt.givesWay {
			t.Errorf("%s: the leader gives way: %t", tt.name, givesWay)
		}
	}
}

// The leader of a single-server cluster may get a request from another leader of the same term, and
// then join that leader's cluster. Anyone could send such a request, so the receiver must validate
// the request first.
func TestLoneLeaderIsCareful(t *testing.T) {
	named := RPCHeader{3, []byte("nx"), []byte("addr-nx")}
	for _, req := range []*AppendEntriesRequest{
		{RPCHeader: named, Term: 2, Leader: named.Addr, PrevLogEntry: 2, PrevLogTerm: 2, Entries: []*Log{nil}},
		{RPCHeader: RPCHeader{ProtocolVersion: 3}, Term: 2, PrevLogEntry: 2, PrevLogTerm: 2, Entries: []*Log{{Index: 3, Term: 2}}},
		{RPCHeader: RPCHeader{ProtocolVersion: 3}, Term: 2, PrevLogEntry: 3, PrevLogTerm: 2},
	} {
		s := newStage(t)
		s.do([]string{"cluster", "1"})
		s.do([]string{"lead", "n1"})
		n1, refused := s.node("n1"), false
		n1.receive(req, nil, func(_ any, err error) { refused = err != nil })
		if s.run(nil); !refused || n1.raft.state != Leader || n1.raft.log.last != (entryID{2, 2}) {
			t.Errorf("%+v: refused %t, n1 is %v with %v", req, refused, n1.raft.state, n1.raft.log.last)
		}
	}

	// A request with a newer term deposes the leader without any comparison of logs.
	s := newStage(t)
	s.do([]string{"cluster", "1"})
	s.do([]string{"lead", "n1"})
	n1 := s.node("n1")
	n1.receive(&AppendEntriesRequest{RPCHeader: named, Term: 3, Leader: named.Addr, PrevLogEntry: 4, PrevLogTerm: 3}, nil, func(any, error) {})
	if s.run(nil); n1.raft.state != Follower || n1.raft.hardState.term != 3 {
		t.Errorf("n1 is %v in term %d", n1.raft.state, n1.raft.hardState.term)
	}
}
