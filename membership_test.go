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

// A server without a log chooses its next step from the answers of all servers in two rounds. Each answer is a letter:
// "." has no log, "L" has a log, "l" has a log but no leader, "S" leads a cluster of its own, "x" does not answer, "F"
// has a log and knows that the cluster was founded with the disks 1, 2 and 3, "f" knows that but has no log, "w" has no
// log and a new disk, "1" has the first server's ID, "o" was started with another list of servers, and "p" without a
// list. Server 12 is the second server with a new disk.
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
				s.hasLog, s.leader = true, s.id // The server leads a cluster of its own.
			case 'x':
				s = introduction{err: errors.New("a3: silence")}
			case 'o':
				s.list++
			case 'p':
				s.number, s.list = 0, 0
			case 'w':
				s.number += 10 // The server has a different disk than before.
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
		{1, "..w", "...", 0, "wait for all servers to say once more that they have no log"}, // The third server may have voted with its earlier disk.
		{1, "..L", "...", 0, "wait for all servers to say once more that they have no log"},
		{1, "..x", "...", 0, "wait for all servers to say once more that they have no log"},
		{1, "..x", "..x", 0, "wait for an answer from a3: silence"},
		{1, "..o", "..o", 0, "wait for a3, which was started with another list of servers than this one"},
		{1, "..p", "..p", 0, "wait for a3, which was started without the list of servers"},
		{1, ".1.", ".1.", 0, "wait for another ID for one of a1 and a2, which both have n1"},
		{1, "..L", "..L", 0, "ask a3"}, // Server a3 may have the data of an existing cluster.
		{1, ".xL", ".xL", 0, "ask a3"},
		{4, "SLL.", "SLL.", 0, "ask a2"},
		{4, "LlL.", "LlL.", 0, "ask a1"},
		{3, "SL.", "SL.", 0, "wait for most of the servers that have a log to follow one leader"},
		{3, "ll.", "ll.", 0, "wait for most of the servers that have a log to follow one leader"},
		{2, "F.x", "F.x", 0, "enter 1 2 3"},
		{2, "x.F", "x.F", 0, "enter 1 2 3"}, // The founding server need not be up.
		{12, "Fwx", "Fwx", 0, "ask a1"},     // The server was a founder, but has lost its disk.
		{2, "Ff.", "Ff.", 0, "wait for the leader"},
		{2, "LL.", "L..", 7, "wait for the leader"},
		{1, "f..", "f..", 0, "found n1 n2 n3"},      // The server crashed while it was founding the cluster.
		{1, "ff.", "f.F", 0, "wait for the leader"}, // The founder crashed, but another server already has the log.
	} {
		servers := list[:len(tt.now)]
		a := &admission{Number: uint64(tt.self), Servers: servers, Since: tt.since}
		self := (tt.self - 1) % 10
		now := introduce(tt.now)
		a.Founders = now[self].founders
		if got := a.nextStep(servers[self], introduce(tt.before), now, 0).String(); !strings.HasPrefix(got, tt.want) {
			t.Errorf("server %d got the answers %q and %q, and chose %s, want %s", tt.self, tt.before, tt.now, got, tt.want)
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

// A server that may have lost its disk refuses entries until a cluster admits it, and refuses votes until it has caught
// up (R31).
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
				t.Errorf("%s: %T %+v got the unexpected result %v", tt.what, request, request, err)
			}
		}
	}
}

// A server that was waiting for admission counts as an ordinary member if it finds a log, which hashicorp/raft may have
// written in between.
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
			t.Errorf("with %d entries the server waits for admission: %t", tt.entries, got)
		}
	}
}

// A Staging server passes its trial once it has kept up with the log for a whole timeout (R30).
func TestTrial(t *testing.T) {
	const timeout = 10
	type look struct {
		at, match, last int
		live            bool
	}
	for _, tt := range []struct {
		what  string
		looks []look
		want  int // the time at which the server passes, or -1 for never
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

// The sample of entries by which a server identifies its log is bounded (R33). The sample has the last entries and ever
// sparser earlier ones, or only a few last entries if they are large.
func TestHistory(t *testing.T) {
	s := newStage(t)
	s.do([]string{"cluster", "3"})
	n := s.node("n1")
	for _, tt := range []struct {
		name    string
		entries uint64
		size    int
		want    []uint64 // the expected indexes apart from the last closeLandmarks entries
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
				t.Errorf("the first landmark is %v, not the configuration", c)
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
				t.Errorf("the earlier landmarks are at %d, want %d", before, tt.want)
			}
			if max := 5; tt.size > 1 && len(marks) > max+1 {
				t.Errorf("%d large entries were read", len(marks)-1)
			}
		})
	}
}

// Servers that were bootstrapped separately with the same members in a different order count as having the same first
// entry.
func TestLandmarkOfFirstEntry(t *testing.T) {
	a, b := Server{Voter, "a", "1"}, Server{Voter, "b", "2"}
	entry := func(index uint64, servers ...Server) landmark {
		return landmarkOf(&Log{Index: index, Term: 1, Type: LogConfiguration, Data: EncodeConfiguration(Configuration{servers})})
	}
	if entry(1, a, b) != entry(1, b, a) || entry(1, a) == entry(1, b) || entry(2, a, b) == entry(2, b, a) {
		t.Error("landmarks must ignore the order of servers in the first entry, and no other difference")
	}
}

// A sole voter admits a second voter that it has already added, even though that server has refused all requests while
// it waited for admission.
func TestSilentSecondVoterIsTakenIn(t *testing.T) {
	s := newStage(t)
	for _, line := range []string{"cluster 1", "lead n1", "add n2 stopped", "change n1 add n2", "run"} {
		s.do(strings.Fields(line))
	}
	l := s.node("n1").raft.leading
	if l.silentSecondVoter() == nil {
		t.Fatal("bad setup: the leader does not wait for n2")
	}
	j := newJoinCall("n2", addrOf("n2"))
	j.anew, j.allowed = true, true
	l.joins.calls = append(l.joins.calls, j)
	l.takeChanges()
	if n2, _ := l.configs.latest().config.find("n2"); n2.Suffrage != Staging {
		t.Errorf("n2 is a %v, want Staging", n2.Suffrage)
	}
}

// A server that was admitted but has no log yet asks for admission again after a restart, because it may have moved or
// been removed.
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

// Two servers that were each bootstrapped alone merge into one cluster when one adds the other, or both add each other.
// They do not merge if data would be lost.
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
					_ = rafts[1].AddVoter("a", addrs[0], 0, 0).Error() // The call may fail, because only one of the two stays the leader.
				}
				if err := f.Error(); err != nil && !both {
					t.Error(err)
				}
				time.Sleep(time.Minute)
				if hasData { // A merge would lose b's data or make the servers diverge, so b must stay separate.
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

// A sole leader validates a request from another leader of the same term before it joins that leader, because any
// stranger can send one.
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

	// A request with a newer term deposes the leader without any comparison of logs.
	s := newStage(t)
	s.do([]string{"cluster", "1"})
	s.do([]string{"lead", "n1"})
	n1 := s.node("n1")
	n1.receive(&AppendEntriesRequest{RPCHeader: named, Term: 3, Leader: named.Addr, PrevLogEntry: 4, PrevLogTerm: 3}, nil, func(interface{}, error) {})
	if s.run(nil); n1.raft.state != Follower || n1.raft.hard.term != 3 {
		t.Errorf("n1 is %v in term %d", n1.raft.state, n1.raft.hard.term)
	}
}

// A voter that has lost its log keeps its vote as long as the other voters could not commit without it (R30).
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
