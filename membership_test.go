package raft

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/testkit/race"
)

// A server without a log decides by what all three have said in two rounds, a letter for each: "." has no log, "L" has
// one, "x" does not answer, "F" has a log and knows that the cluster was founded with the disks 1, 2 and 3, "f" knows it
// and has no log, "w" has no log and another disk than before, "1" has the first one's ID, "o" was started with another
// list, and "p" without one. A server 12 is the second one with another disk.
func TestFoundingStep(t *testing.T) {
	list := []ServerAddress{"a1", "a2", "a3", "a4"}
	introduce := func(letters string) (all []introduction) {
		for i, letter := range letters {
			s := introduction{id: ServerID(fmt.Sprint("n", i+1)), number: uint64(i + 1), list: listSum(list[:len(letters)])}
			switch letter {
			case 'L', 'F':
				s.hasLog, s.leader = true, "n9"
			case 'l':
				s.hasLog = true
			case 'S':
				s.hasLog, s.leader = true, s.id // a cluster of its own
			case 'x':
				s = introduction{err: errors.New("a3: silence")}
			case 'o':
				s.list++
			case 'p':
				s.number, s.list = 0, 0
			case 'w':
				s.number += 10 // its disk is another one
			case '1':
				s.id = "n1"
			}
			if letter == 'F' || letter == 'f' {
				s.founders = []uint64{1, 2, 3}
			}
			all = append(all, s)
		}
		return all
	}
	for _, tt := range []struct {
		self        int
		before, now string
		since       uint64
		want        string
	}{
		{1, "", "...", 0, "wait for all servers to say once more that they have no log"},
		{1, "...", "...", 0, "found n1 n2 n3"},
		{2, "...", "...", 0, "wait for a1, the first on the list, to found the cluster"},
		{1, "..w", "...", 0, "wait for all servers to say once more that they have no log"}, // it may have had a vote since
		{1, "..L", "...", 0, "wait for all servers to say once more that they have no log"},
		{1, "..x", "...", 0, "wait for all servers to say once more that they have no log"},
		{1, "..x", "..x", 0, "wait for an answer from a3: silence"},
		{1, "..o", "..o", 0, "wait for a3, which was started with another list of servers than this one"},
		{1, "..p", "..p", 0, "wait for a3, which was started without the list of servers"},
		{1, ".1.", ".1.", 0, "wait for another ID for one of a1 and a2, which both have n1"},
		{1, "..L", "..L", 0, "ask a3"}, // which may have the data of a cluster
		{1, ".xL", ".xL", 0, "ask a3"},
		{4, "SLL.", "SLL.", 0, "ask a2"},
		{4, "LlL.", "LlL.", 0, "ask a1"},
		{3, "SL.", "SL.", 0, "wait for most of the servers that have a log to follow one leader"},
		{3, "ll.", "ll.", 0, "wait for most of the servers that have a log to follow one leader"},
		{2, "F.x", "F.x", 0, "enter 1 2 3"},
		{2, "x.F", "x.F", 0, "enter 1 2 3"}, // the founder need not live
		{12, "Fwx", "Fwx", 0, "ask a1"},     // it was there, and has lost its disk
		{2, "Ff.", "Ff.", 0, "wait for the leader"},
		{2, "LL.", "L..", 7, "wait for the leader"},
		{1, "f..", "f..", 0, "found n1 n2 n3"},      // it crashed as it founded the cluster
		{1, "ff.", "f.F", 0, "wait for the leader"}, // and somebody has the log all the same
	} {
		servers := list[:len(tt.now)]
		a := &admission{Number: uint64(tt.self), Servers: servers, Since: tt.since}
		self := (tt.self - 1) % 10
		now := introduce(tt.now)
		a.Founders = now[self].founders
		if got := a.nextStep(servers[self], introduce(tt.before), now, 0).String(); !strings.HasPrefix(got, tt.want) {
			t.Errorf("%d by %q, then %q: %s, want %s", tt.self, tt.before, tt.now, got, tt.want)
		}
	}
}

func (s foundingStep) String() string {
	switch {
	case s.found != nil:
		var ids []string
		for _, server := range s.found.Servers {
			ids = append(ids, string(server.ID))
		}
		return "found " + strings.Join(ids, " ")
	case s.enter != nil:
		return "enter " + strings.Trim(fmt.Sprint(s.enter), "[]")
	case s.ask != "":
		return "ask " + string(s.ask)
	default:
		return "wait for " + s.wait
	}
}

// A server that may have forgotten what it promised obeys nobody whom that could have concerned (R31).
func TestAdmission(t *testing.T) {
	vote, entries := &RequestVoteRequest{Term: 5, LastLogTerm: 4}, &AppendEntriesRequest{Term: 5}
	candidate, leader := &RequestPreVoteRequest{Term: 5, LastLogTerm: 4}, &RequestPreVoteRequest{Term: 5, LastLogTerm: 5}
	all := []interface{}{vote, entries, &InstallSnapshotRequest{Term: 5}, candidate, leader}
	for _, tt := range []struct {
		what          string
		admission     *admission
		configuration uint64
		refused       []interface{}
	}{
		{"it was started without JoinCluster", nil, 0, nil},
		{"no cluster has taken it in", &admission{Number: 1}, 0, all[:4]},
		{"the cluster was founded with another disk", &admission{Number: 1, Founders: []uint64{2, 3}}, 0, all[:4]},
		{"the cluster was founded with this disk", &admission{Number: 1, Founders: []uint64{2, 1}}, 0, nil},
		{"the leader has taken it in", &admission{Number: 1, Since: 7}, 6, []interface{}{vote, candidate}},
		{"it has caught up", &admission{Number: 1, Since: 7}, 7, nil},
	} {
		for _, request := range all {
			if err := tt.admission.objection(request, tt.configuration); (err != nil) != slices.Contains(tt.refused, request) {
				t.Errorf("%s: %T %+v: %v", tt.what, request, request, err)
			}
		}
	}
}

// hashicorp/raft has run on the disk of a server that no cluster had taken in yet: it is a member like others.
func TestAdmissionIsOverruled(t *testing.T) {
	for _, tt := range []struct {
		entries int
		waits   bool
	}{{0, true}, {2, false}} {
		store := NewInmemStore()
		must(t, (&admission{Number: 7}).save(store))
		for i := range tt.entries {
			must(t, store.StoreLog(&Log{Index: uint64(i + 1), Term: 1, Type: LogNoop}))
		}
		conf := DefaultConfig()
		conf.LocalID, conf.LogOutput = "a", io.Discard
		_, trans := NewInmemTransport("")
		n, err := newNode(conf, new(journal), store, store, NewInmemSnapshotStore(), trans)
		must(t, err)
		if got := n.admission.Load() != nil; got != tt.waits {
			t.Errorf("with %d entries it waits: %t", tt.entries, got)
		}
	}
}

// A server passes when it has kept up for as long as the leader's timeout (R30).
func TestTrial(t *testing.T) {
	const timeout = 10
	type look struct {
		at, match, last int
		live            bool
	}
	for _, tt := range []struct {
		what  string
		looks []look
		want  int // when it passes, -1: never
	}{
		{"idle", []look{{1, 5, 5, true}, {2, 5, 5, true}, {11, 5, 5, true}, {12, 5, 5, true}}, 12},
		{"has nothing yet", []look{{1, 0, 5, true}, {9, 0, 5, true}, {20, 0, 5, true}, {30, 0, 5, true}}, -1},
		{"always a little behind", []look{{1, 4, 5, true}, {5, 6, 8, true}, {9, 8, 9, true}, {14, 9, 11, true}, {15, 10, 12, true}}, 15},
		{"falls back", []look{{1, 5, 5, true}, {2, 5, 50, true}, {5, 5, 60, true}, {12, 20, 70, true}, {13, 20, 80, true}, {22, 70, 90, true}}, -1},
		{"is silent", []look{{1, 5, 5, true}, {2, 5, 5, true}, {12, 5, 5, false}, {13, 5, 5, true}, {22, 5, 5, true}, {23, 5, 5, true}}, 23},
		{"has never answered", []look{{100, 5, 5, false}, {101, 5, 5, false}, {111, 5, 5, false}}, -1},
	} {
		at := func(n int) time.Time { return time.Time{}.Add(time.Duration(n)) }
		var trial trial
		got := -1
		for _, l := range tt.looks {
			trial.look(at(l.at), timeout, uint64(l.match), uint64(l.last), l.live)
			if got < 0 && trial.passed(at(l.at), timeout) {
				got = l.at
			}
		}
		if got != tt.want {
			t.Errorf("%s: passes at %d, want %d", tt.what, got, tt.want)
		}
	}
}

// What a server tells of its log is enough to recognize it, and is bounded: of a long log all of the end and less and less
// of what was before, of one with large entries only the end (R33).
func TestHistory(t *testing.T) {
	s := newStage(t)
	s.do([]string{"cluster", "3"})
	n := s.node("n1")
	for _, tt := range []struct {
		name    string
		entries uint64
		size    int
		want    []uint64 // indexes before the last closeLandmarks
	}{
		{"short", 20, 1, nil},
		{"long", 1000, 1, []uint64{968, 936, 872, 744, 488}},
		{"large entries", 1000, landmarkBytes / 4, nil},
	} {
		t.Run(tt.name, func(t *testing.T) {
			n.disk.entries = nil
			for i := range tt.entries {
				must(t, n.disk.StoreLog(&Log{Index: i + 1, Term: 1, Data: make([]byte, tt.size)}))
			}
			n.raft.log.last = entryID{tt.entries, 1}
			n.raft.publish()
			marks := landmarksOf(n.raft.history())
			if c := marks[0]; c != landmarkOfConfiguration(n.raft.configs.latest()) {
				t.Errorf("the first is %v, not the configuration", c)
			}
			var before []uint64
			for i, m := range marks[1:] {
				if ours, ok := n.raft.landmark(m.id.index); !ok || ours != m {
					t.Errorf("%v is not in the log", m)
				}
				if i >= closeLandmarks {
					before = append(before, m.id.index)
				} else if m.id.index != tt.entries-uint64(i) {
					t.Errorf("landmark %d is at %d", i, m.id.index)
				}
			}
			if !slices.Equal(before, tt.want) {
				t.Errorf("then come %d, want %d", before, tt.want)
			}
			if max := 5; tt.size > 1 && len(marks) > max+1 {
				t.Errorf("%d large entries were read", len(marks)-1)
			}
		})
	}
}

// Servers that were bootstrapped each by itself, with the same members in another order, have one history.
func TestLandmarkOfFirstEntry(t *testing.T) {
	a, b := Server{Voter, "a", "1"}, Server{Voter, "b", "2"}
	entry := func(index uint64, servers ...Server) landmark {
		return landmarkOf(&Log{Index: index, Term: 1, Type: LogConfiguration, Data: EncodeConfiguration(Configuration{servers})})
	}
	if entry(1, a, b) != entry(1, b, a) || entry(1, a) == entry(1, b) || entry(2, a, b) == entry(2, b, a) {
		t.Error("the order of the servers counts in the first entry, or nothing else does")
	}
}

// The only voter has added a server that refuses everything until it is taken in, so it has never answered: it is taken in
// all the same.
func TestSilentSecondVoterIsTakenIn(t *testing.T) {
	s := newStage(t)
	for _, line := range []string{"cluster 1", "lead n1", "add n2 stopped", "change n1 add n2", "run"} {
		s.do(strings.Fields(line))
	}
	l := s.node("n1").raft.leading
	if l.silentSecondVoter() == nil {
		t.Fatal("n2 is not waited for")
	}
	j := newJoinCall("n2", addrOf("n2"))
	j.anew, j.allowed = true, true
	l.joins.calls = append(l.joins.calls, j)
	l.takeChanges()
	if n2, _ := l.configs.latest().config.find("n2"); n2.Suffrage != Staging {
		t.Errorf("n2 is a %v", n2.Suffrage)
	}
}

// A server that was taken in and has got nothing yet asks again when it is started: it may have moved, or been removed.
func TestAdmissionIsAskedForAgain(t *testing.T) {
	conf := DefaultConfig()
	conf.LocalID, conf.LogOutput = "a", io.Discard
	addr, trans := NewInmemTransport("")
	for entries, want := range []uint64{0, 9} {
		store := NewInmemStore()
		must(t, (&admission{Number: 7, Since: 9, Servers: []ServerAddress{addr}}).save(store))
		must(t, store.SetUint64(keyCurrentTerm, 5))
		for i := range entries {
			must(t, store.StoreLog(&Log{Index: uint64(i + 1), Term: 1, Type: LogNoop}))
		}
		must(t, JoinCluster(conf, store, store, NewInmemSnapshotStore(), trans, []ServerAddress{addr}))
		if a, err := loadAdmission(store); err != nil || a.Since != want || a.Number != 7 {
			t.Errorf("with %d entries: %+v, %v", entries, a, err)
		}
	}
}

// Services bootstrap each server with itself alone, and then one adds the other, or each does.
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
					_ = rafts[1].AddVoter("a", addrs[0], 0, 0).Error() // one of them leads on
				}
				if err := f.Error(); err != nil && !both {
					t.Error(err)
				}
				time.Sleep(time.Minute)
				if hasData { // what it has would be lost, or another thing on each server
					err := rafts[0].Apply([]byte("x"), 0).Error()
					must(t, rafts[1].Apply([]byte("z"), 0).Error())
					must(t, errors.Join(rafts[0].Shutdown().Error(), rafts[1].Shutdown().Error()))
					if !errors.Is(err, ErrLeadershipLost) || !slices.Equal(fsms[1].cmds, []string{"y", "z"}) {
						t.Errorf("error %v; b has %q", err, fsms[1].cmds)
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

// Whoever joins another leader looks at the request before: a stranger may send anything, to a server that has just begun.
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
		n1.receive(req, nil, func(_ interface{}, err error) { refused = err != nil })
		if s.run(nil); !refused || n1.raft.state != Leader || n1.raft.log.last != (entryID{2, 2}) {
			t.Errorf("%+v: refused %t, n1 is %v with %v", req, refused, n1.raft.state, n1.raft.log.last)
		}
	}

	// A newer term is followed at once, whatever is compared within one.
	s := newStage(t)
	s.do([]string{"cluster", "1"})
	s.do([]string{"lead", "n1"})
	n1 := s.node("n1")
	n1.receive(&AppendEntriesRequest{RPCHeader: named, Term: 3, Leader: named.Addr, PrevLogEntry: 4, PrevLogTerm: 3}, nil, func(interface{}, error) {})
	if s.run(nil); n1.raft.state != Follower || n1.raft.hard.term != 3 {
		t.Errorf("n1 is %v in term %d", n1.raft.state, n1.raft.hard.term)
	}
}

// A voter that has lost its log keeps its vote while the other voters could commit nothing without it (R30).
func TestNeededVoterKeepsItsVote(t *testing.T) {
	s := newStage(t)
	s.do([]string{"cluster", "3"})
	s.do([]string{"lead", "n1"})
	l := s.node("n1").raft.leading
	l.peer("n2").lostLog = true
	if change, wanted := l.autoChange(); !wanted || !change.takesVoteOf("n2") {
		t.Errorf("while n3 answers the leader wants %+v", change)
	}
	l.peer("n3").contact = l.now.Add(-l.conf().HeartbeatTimeout)
	if change, wanted := l.autoChange(); wanted {
		t.Errorf("while n3 is silent the leader wants %+v", change)
	}
}
