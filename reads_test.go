package raft

import (
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"slices"
	"strings"
	"testing"
	"time"
)

// This file tests linearizable reads: rounds of heartbeats, lone reads and leases.

// do applies an event given as text, and returns the reads that completed. The events are:
//
//	read x 7    a read named x begins at commit index 7
//	round       a round of heartbeats starts
//	confirm 3   a majority has answered round 3
//	apply 9     the FSM has applied 9
//	fail        the leadership ends
func (s *reads) do(t *testing.T, event string, done *[]string, applied *uint64) string {
	t.Helper()
	f := strings.Fields(event)
	switch f[0] {
	case "read":
		s.add(parseUint(t, f[2]), readFunc(func(index uint64, err error) {
			if err != nil {
				*done = append(*done, fmt.Sprintf("%s: %v", f[1], err))
			} else {
				*done = append(*done, fmt.Sprintf("%s=%d", f[1], index))
			}
		}))
	case "round":
		s.round++
	case "confirm":
		s.confirm(parseUint(t, f[1]))
	case "apply":
		*applied = parseUint(t, f[1])
	case "fail":
		s.fail(errors.New("lost"))
	default:
		t.Fatalf("unknown event: %q", event)
	}
	if f[0] != "fail" {
		s.complete(s.confirmed, *applied)
	}
	got := strings.Join(*done, " ")
	*done = nil
	if n := len(s.waiting); n > 0 && s.waiting[n-1].round > s.round && !s.isRoundPending() {
		got = strings.TrimSpace(got + " start a round")
	}
	return got
}

func TestReads(t *testing.T) {
	type step struct{ event, want string }
	for _, tt := range []struct {
		name  string
		steps []step
	}{
		{"a round is started for a read", []step{
			{"apply 7", ""},
			{"read x 7", "start a round"},
			{"round", ""},
			{"confirm 1", "x=7"},
		}},
		{"a round that started before the read does not count (R14)", []step{
			{"apply 7", ""},
			{"round", ""},
			{"read x 7", ""},
			{"confirm 1", "start a round"},
			{"round", ""},
			{"confirm 2", "x=7"},
		}},
		{"nor does one that was confirmed before", []step{
			{"apply 7", ""},
			{"round", ""},
			{"confirm 1", ""},
			{"read x 7", "start a round"},
			{"confirm 1", "start a round"},
		}},
		{"all reads that wait share the next round", []step{
			{"apply 7", ""},
			{"read x 5", "start a round"},
			{"round", ""},
			{"read y 6", ""}, // This read arrives while the first round is in flight.
			{"read z 7", ""},
			{"confirm 1", "x=5 start a round"},
			{"round", ""},
			{"confirm 2", "y=6 z=7"},
		}},
		{"a later round confirms the earlier reads too", []step{
			{"apply 7", ""},
			{"read x 7", "start a round"},
			{"round", ""},
			{"round", ""}, // The first round got no answer.
			{"confirm 2", "x=7"},
		}},
		{"a read waits for the FSM", []step{
			{"apply 6", ""},
			{"read x 7", "start a round"},
			{"read y 6", "start a round"},
			{"round", ""},
			{"confirm 1", "y=6"},
			{"apply 7", "x=7"},
		}},
		{"a late answer does not take a confirmation back", []step{
			{"apply 7", ""},
			{"round", ""},
			{"round", ""},
			{"confirm 2", ""},
			{"confirm 1", ""},
			{"read x 7", "start a round"},
			{"round", ""},
			{"confirm 3", "x=7"},
		}},
		{"all reads fail with the leadership", []step{
			{"read x 7", "start a round"},
			{"round", ""},
			{"read y 8", ""},
			{"fail", "x: lost y: lost"},
			{"apply 9", ""},
			{"confirm 9", ""},
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var s reads
			var done []string
			var applied uint64
			for i, step := range tt.steps {
				if got := s.do(t, step.event, &done, &applied); got != step.want {
					t.Fatalf("step %d, %s: %q, want %q", i, step.event, got, step.want)
				}
			}
		})
	}
}

// All pending reads fail with ErrLeadershipLost when the leadership ends.
func TestReadsEndWithTheLeadership(t *testing.T) {
	s := newStage(t)
	for _, line := range []string{"cluster 3", "lead n1", "cut n1"} {
		s.do(strings.Fields(line))
	}
	var ended []error
	for range 2 { // The second read waits for the first read's round of heartbeats to end.
		s.node("n1").read(func(_ uint64, err error) { ended = append(ended, err) })
	}
	for _, line := range []string{"wait 1s", "lead n2", "heal", "beat n2", "run"} {
		s.do(strings.Fields(line))
	}
	if want := []error{ErrLeadershipLost, ErrLeadershipLost}; !slices.Equal(ended, want) {
		t.Errorf("reads ended with %v, want %v", ended, want)
	}
}

// A leader's read lease never lasts longer than its own HeartbeatTimeout, however long a voter
// promises not to vote for others. A promise of zero or less gives no lease (R17). The script
// lease_reads.txt tests the other rules of leases.
func TestPromiseOfAPeerIsBounded(t *testing.T) {
	const most = 900 * time.Millisecond // This is HeartbeatTimeout less a tenth for clock drift.
	for _, tt := range []struct{ claimed, want time.Duration }{
		{time.Second, most},
		{2 * time.Second, most},
		{math.MaxInt64, most},
		{100 * time.Millisecond, 90 * time.Millisecond},
		{0, 0},
		{-time.Second, 0},
		{math.MinInt64, 0},
	} {
		s := newLeaseStage(t, "3")
		s.now = s.now.Add(5 * time.Second)
		r := s.node("n1").raft
		r.beginStep(s.now)
		r.leadership.promisedBy(r.leadership.members.peer("n2"), s.now, tt.claimed)
		r.leadership.updateReadLease()
		got := max(0, r.leadership.readLease.Sub(s.now))
		if got != tt.want {
			t.Errorf("%v claimed: a lease of %v, want %v", tt.claimed, got, tt.want)
		}
	}
}

// A voter's lease promise is counted from the time when the leader sent the heartbeat, because the
// voter may have made the promise long before its answer arrives (R6).
func TestPromiseCountsFromTheHeartbeat(t *testing.T) {
	s := newLeaseStage(t, "3")
	r := s.node("n1").raft
	r.beginStep(s.now.Add(5 * time.Second))
	p, sent := r.leadership.members.peer("n2"), r.now.Add(-300*time.Millisecond)
	r.handleHeartbeatAnswered(heartbeatAnsweredEvent{p.heartbeats, &heartbeat{sent: sent}, &AppendEntriesResponse{
		Term: r.hardState.term, LastLog: r.log.last.index, Success: true, Lease: time.Second,
	}, nil})
	if want := sent.Add(900 * time.Millisecond); !p.contact.promiseEndsAt.Equal(want) {
		t.Errorf("promised until %v after it was asked, want 900ms", p.contact.promiseEndsAt.Sub(sent))
	}
}

// A leader has no lease until an entry of its own term is committed, because until then it does not
// know the commit index (R5).
func TestNoLeaseBeforeOwnEntry(t *testing.T) {
	s := newLeaseStage(t, "3")
	r := s.node("n1").raft
	r.beginStep(s.now)
	if r.leadership.updateReadLease(); r.leadership.readLease.IsZero() {
		t.Fatal("bad setup: the leader has no lease")
	}
	r.leadership.firstIndexOfTerm = r.commit + 1
	if r.leadership.updateReadLease(); !r.leadership.readLease.IsZero() {
		t.Error("the leader has a lease before the first entry of the term is committed")
	}
}

// A sole voter holds a read lease without hearing from any other server, and loses the lease as
// soon as a second voter is added.
func TestLeaseOfOneVoter(t *testing.T) {
	s := newLeaseStage(t, "1")
	s.do([]string{"wait", "100ms", "n1"}) // The wait lasts until the next heartbeat.
	if _, ok := s.node("n1").raft.leasedIndex(s.node("n1").clock); !ok {
		t.Error("a single voter has no lease")
	}
	s.do([]string{"add", "n2"})
	s.node("n1").change(AddVoter, "n2", 0)
	if _, ok := s.node("n1").raft.leasedIndex(s.node("n1").clock); ok {
		t.Error("the leader has a lease although the new voter has promised nothing")
	}
}

// A voter that has promised not to vote during a leader's lease keeps that promise for its full
// duration, even if a reloaded Config makes new promises shorter.
func TestPromiseIsKept(t *testing.T) {
	s := newLeaseStage(t, "3")
	r := s.node("n2").raft
	r.beginStep(s.now)
	end := r.now.Add(r.leasePromise.give(&r.stepInputs, true, r.writer.setLongest))
	c := *r.conf()
	c.HeartbeatTimeout /= 10
	r.config.Store(&c)
	r.beginStep(s.now)
	if got := r.leasePromise.give(&r.stepInputs, true, r.writer.setLongest); got != c.HeartbeatTimeout || !r.leasePromise.until.Equal(end) {
		t.Errorf("the new promise lasts %v and the voter is bound until %v, want until %v", got, r.leasePromise.until, end)
	}
}

// A leader publishes its commit index before it tells the followers. Otherwise a client could see
// an entry on a follower, and then miss it in a lease read or in a read that waits for CommitIndex.
func TestCommitIsPublishedBeforeFollowersLearnIt(t *testing.T) {
	s := newLeaseStage(t, "3")
	n1 := s.node("n1")
	n1.apply("x")
	r := n1.raft
	// The leader and a follower have the entry, and a caller on the follower waits for it.
	p := r.leadership.members.peer("n2")
	r.log.durable, p.progress.Match, p.notice.awaited = 3, 3, 3
	r.leadership.flushLeader()
	if index, ok := r.leasedIndex(n1.clock); !ok || index != 3 || r.api.CommitIndex() != 3 || p.progress.SentCommit != 3 {
		t.Errorf("a lease read gets index %d (has lease: %v) and CommitIndex is %d, when the follower was told %d",
			index, ok, r.api.CommitIndex(), p.progress.SentCommit)
	}
}

// A leader publishes the end of its lease before it releases the voters. Its step may be paused for
// any time after that, while they elect another leader (R20).
func TestLeaseEndsBeforeVotersAreReleased(t *testing.T) {
	s := newLeaseStage(t, "3")
	n1 := s.node("n1")
	if _, ok := n1.raft.leasedIndex(n1.clock); !ok {
		t.Fatal("bad setup: the leader has no lease")
	}
	n1.raft.beginStep(s.now)
	n1.raft.leadership.giveUpLease()
	if _, ok := n1.raft.leasedIndex(n1.clock); ok {
		t.Error("readers can use the lease until the end of the step that releases the voters")
	}
}

// A leadership transfer waits until the voters have answered the heartbeats that release them from
// their promises not to vote during the lease. An answer to an AppendEntries request with entries
// does not count.
func TestTransferWaitsForRelease(t *testing.T) {
	s := newLeaseStage(t, "3")
	s.do([]string{"wait", "100ms", "n1"})
	lost := 0
	s.refuses = func(_ ServerID, cmd any) bool {
		m, ok := cmd.(*AppendEntriesRequest)
		if !ok || !isHeartbeat(m) || m.Lease || lost == 4 {
			return false
		}
		lost++
		return true
	}
	s.do([]string{"apply", "n1", "x", "y"})
	s.do([]string{"run", "2"})
	f := s.node("n1").transfer("n3")
	s.do([]string{"wait", "900ms", "n1"})
	if done, err := f.completed(); !done || err != nil || lost < 4 {
		t.Errorf("transfer: %v, %v, with %d heartbeats lost\n%s", done, err, lost, s.log.String())
	}
}

// A voter stores the duration of its longest lease promise, and refuses to vote for that long after
// a restart. The stored duration shrinks once the last long promise has expired.
func TestLongestPromiseShrinks(t *testing.T) {
	s := newLeaseStage(t, "3")
	n2 := s.node("n2")
	promise := func(length time.Duration) {
		c := *n2.raft.conf()
		c.HeartbeatTimeout, c.ElectionTimeout = length, length
		n2.raft.config.Store(&c)
		s.do([]string{"beat", "n1"})
		s.do([]string{"run"})
	}
	check := func(want time.Duration) {
		t.Helper()
		if got, err := loadPromise(n2.disk); err != nil || got != want {
			t.Errorf("the disk has promises of up to %v (%v), want %v", got, err, want)
		}
	}
	promise(10 * time.Minute)
	check(10 * time.Minute)
	s.now = s.now.Add(10*time.Minute - 1100*time.Millisecond)
	promise(time.Second)
	check(10 * time.Minute)
	s.now = s.now.Add(200 * time.Millisecond)
	promise(time.Second)
	check(time.Second)
}

// A ReadIndex call whose caller has given up is dropped, so that such calls do not pile up while
// the FSM lags.
func TestAbandonedReadsAreForgotten(t *testing.T) {
	var s reads
	c := &readIndexCall{result: make(chan readIndexResult, 1)}
	s.add(5, c)
	s.add(5, &readIndexCall{result: make(chan readIndexResult, 1)})
	s.complete(1, 4)
	c.left.Store(true)
	for range 1000 {
		c := &readIndexCall{result: make(chan readIndexResult, 1)}
		c.left.Store(true)
		s.add(5, c)
		s.complete(1, 4)
	}
	if n := s.len(); n > 4 || s.complete(1, 5) != n {
		t.Errorf("%d reads have waited, although only one caller has not given up", n)
	}
}

// countedRead counts how often the leader looks at it.
type countedRead struct{ looks *int }

func (countedRead) done(uint64, error) {}
func (r countedRead) asker() ServerID  { *r.looks++; return "" }

// A step does not look at the reads that wait for a blocked FSM.
func TestReadsBehindABlockedFSMCostLinearTime(t *testing.T) {
	var s reads
	looks := 0
	for range 1000 {
		s.add(5, countedRead{&looks})
		s.complete(1, 4)
	}
	if completed := s.complete(1, 5); completed != 1000 || looks > 2000 {
		t.Errorf("%d of 1000 reads are complete, after %d looks at them", completed, looks)
	}
}

// Reads that arrive during a round of heartbeats wake the main loop only when that round is over.
func TestReadsWaitForTheRound(t *testing.T) {
	w := new(wakeups)
	q := &readQueue{wake: func() { w.give(wakeForReads) }}
	put := func() { q.put(readFunc(func(uint64, error) {})) }
	for _, tt := range []struct {
		when string
		do   func()
		want wakeup
	}{
		{"a read comes", put, wakeForReads},
		{"a round begins", func() { q.take(); q.gather(true) }, 0},
		{"another comes meanwhile", put, 0},
		{"the round goes on", func() { q.gather(true) }, 0},
		{"it is over", func() { q.gather(false) }, wakeForReads},
		{"there is none any more", func() { q.gather(false) }, 0},
	} {
		if tt.do(); w.take() != tt.want {
			t.Errorf("%s: the main loop's wakeups differ from %b", tt.when, tt.want)
		}
	}
}

// To confirm a read, the leader may send a heartbeat to just one voter instead of all. It does so
// only if that voter's answer is enough to complete the read.
func TestLoneConfirmer(t *testing.T) {
	for _, tt := range []struct {
		name, cluster string
		change        func(l *leadership)
		want          ServerID
	}{
		{"three voters", "cluster 3", func(*leadership) {}, "n2"},
		{"two voters", "cluster 2", func(*leadership) {}, "n2"},
		{"four voters", "cluster 4", func(*leadership) {}, ""},
		{"n3 is nearer", "cluster 3", func(l *leadership) { l.members.peer("n2").contact.roundTrip = time.Millisecond }, "n3"},
		{"n2 is far", "cluster 2", func(l *leadership) { l.members.peer("n2").contact.roundTrip = loneReadPatience }, ""},
		{"n2 has missed the last round", "cluster 3", func(l *leadership) { l.members.peer("n2").contact.heartbeatRound-- }, "n3"},
		{"n2 has no vote", "cluster 3", func(l *leadership) { l.members.peer("n2").server.Suffrage = Nonvoter }, "n3"},
		{"n2 is removed", "cluster 3", func(l *leadership) { l.members.peer("n2").removal.index = 1 }, "n3"},
		{"the leader has no vote", "cluster 3", func(l *leadership) { l.node.localID = "n9" }, ""},
		{"no entry of the term is committed", "cluster 3", func(l *leadership) { l.firstIndexOfTerm = l.node.commit + 1 }, ""},
		{"the FSM is behind", "cluster 3", func(l *leadership) { l.node.commit++ }, ""},
	} {
		l := staged(t, tt.cluster).node("n1").raft.leadership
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

// To confirm a read, the leader may send a dedicated heartbeat to a single voter. Only a prompt,
// successful answer from that voter in the leader's term confirms the read (R14, R26). After any
// other outcome the read waits for a round of heartbeats.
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
		{"a new disk", func(_ *node, r *AppendEntriesResponse) bool { r.LastLog = 0; return true }, false},
		{"a new disk of a voter that has reported no index", func(_ *node, r *AppendEntriesResponse) bool {
			r.LastLog, r.Capabilities = 0, WatchesDisk
			return true
		}, false},
		{"another member", func(_ *node, r *AppendEntriesResponse) bool { r.ID = []byte("n3"); return true }, false},
		{"a restore begins", func(n *node, _ *AppendEntriesResponse) bool { n.fsm.waiters.Hide(true); return true }, false},
		{"silence", func(*node, *AppendEntriesResponse) bool { return false }, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			n, own, voter := staged(t, "cluster 3").node("n1").raft, listen(), listen()
			n.trans, n.leadership.members.peer("n2").server.Address = own, voter.LocalAddr()
			if strings.HasSuffix(tt.name, "no index") {
				n.leadership.members.peer("n2").health.reportedLastIndex = 0
			}
			n.readers.lone.enable(n, n.trans)
			n.wakeups.signal = func() { // the round of heartbeats fails
				n.wakeups.take()
				n.leadership.reads.fail(ErrLeadershipLost)
			}
			term, last := n.hardState.term, n.log.last.index
			voter.SetHeartbeatHandler(func(rpc RPC) {
				resp := &AppendEntriesResponse{ID: []byte("n2"), Term: term, LastLog: last, Success: true}
				if rpc.Command.(*AppendEntriesRequest).Term != term || tt.answer(n, resp) {
					rpc.Respond(resp, nil)
				}
			})
			// A busy machine can make any answer late, so a case that expects a confirmed read gets
			// up to 1000 attempts. The other cases get three.
			for tries := 0; tries < 3 || tt.isConfirmed && tries < 1000; tries++ {
				// This request opens a connection that the read can reuse.
				opener := &AppendEntriesRequest{Term: term + 1, Leader: []byte("n1")}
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

// A caller of VerifyLeader may ask for the result long after the call. The result is then that of
// the leadership in which the call was made.
func TestLoneReadBelongsToItsLeadership(t *testing.T) {
	for want, meanwhile := range map[error]func(n *node){
		ErrLeadershipLost: func(*node) {},
		nil: func(n *node) {
			l := n.leadership
			l.sendHeartbeats()
			l.members.peer("n2").contact.hear(l.node.now, l.reads.round)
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
		n.become(Follower, n.hardState.term, "")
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
	// In MessagePack, this is an empty error text and a response without fields.
	const emptyAnswer = "\xa0\x80"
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

func TestLoneReadsWaitForNoStepAndDoNotPileUp(t *testing.T) {
	n := staged(t, "cluster 3").perform("beat n1").node("n1").raft
	n.mu.Lock()
	if n.beginLoneRead(nil) != nil {
		t.Error("a lone read begins during a step")
	}
	n.mu.Unlock()
	for _, isConfirmed := range []bool{false, true, true, false} {
		f := new(verifyFuture)
		f.init()
		n.readers.lone.isBarred.Store(false)
		if n.beginLoneRead(f); isConfirmed {
			f.respond(nil)
		}
	}
	if got := len(n.leadership.reads.waiting); got != 2 {
		t.Errorf("%d reads wait, want the two unconfirmed ones", got)
	}
}

func TestVotersWithoutPeersCountForNothing(t *testing.T) {
	l := newStage(t).perform("option leases=on", "cluster 3", "lead n1", "beat n1").node("n1").raft.leadership
	l.members.voters = []ServerID{"n1", "x", "y"}
	if got := l.members.matchOf("x"); got != 0 {
		t.Errorf("they have stored entry %d", got)
	}
	if l.updateReadLease(); !l.readLease.IsZero() {
		t.Error("they grant a lease")
	}
	if l.releaseRound = l.reads.round; l.hasReleased(l.members.peers[0]) {
		t.Error("they count as released")
	}
	l.reads.round++
	if l.confirmReads(); !l.reads.isRoundPending() {
		t.Error("they confirm a read")
	}
}

func TestLeasePromiseRules(t *testing.T) {
	checkRules(t, func(in *stepInputs) phrases {
		var p leasePromise
		var stored time.Duration
		in.stepConfig.LeaseReads = true
		store := func(d time.Duration) { stored = d }
		return phrases{
			"without LeaseReads":    func() { in.stepConfig.LeaseReads = false },
			"HeartbeatTimeout is _": func(d time.Duration) { in.stepConfig.HeartbeatTimeout = d },
			"ask":                   func() time.Duration { return p.give(in, true, store) },
			"release":               func() time.Duration { return p.give(in, false, store) },
			"new term":              p.beginTerm,
			"restart":               func() { p = leasePromise{longest: stored}; p.resume(in.now) },
			"holds":                 func() bool { return p.holds(in.now) },
			"stored":                func() time.Duration { return stored },
		}
	}, []rule{
		{"a promise holds for a HeartbeatTimeout", "ask = 1s; wait 999ms; holds = true; wait 1ms; holds = false"},
		{"a voter without LeaseReads promises nothing", "without LeaseReads; ask = 0s; holds = false"},
		{"a release ends the promises of the whole term", "ask; release = 0s; holds = false; ask = 0s; new term; ask = 1s"},
		{"a restart assumes the longest promise", "restart; holds = false; ask; wait 1h; restart; wait 999ms; holds = true"},
		{"a longer promise is stored at once", "ask; stored = 1s; HeartbeatTimeout is 3s; ask; stored = 3s"},
		{"a shorter one is stored once no earlier promise outlasts it",
			"ask; HeartbeatTimeout is 100ms; ask; stored = 1s; wait 900ms; holds = true; ask; stored = 100ms"},
	})
}
