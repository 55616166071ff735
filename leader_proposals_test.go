package raft

import (
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/hashicorp/raft/internal/node/budget"
	"github.com/hashicorp/raft/internal/protocol/overload"
	"github.com/hashicorp/raft/internal/protocol/undecided"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/testkit/race"
)

// This file tests the queue of proposals, and which local and forwarded commands a leader takes.

// proposal returns a future whose entry counts as size bytes towards the queue's limit.
func proposal(name string, size int) *logFuture {
	return newLogFuture(Log{Extensions: []byte(name), Data: make([]byte, size-64-len(name))})
}

func proposalNames(fs []*logFuture) string {
	var names []string
	for _, f := range fs {
		names = append(names, string(f.log.Extensions))
	}
	return strings.Join(names, " ")
}

// testQueue is a proposalQueue whose wake-up signals for the main loop are recorded in the field
// wakeups.
type testQueue struct {
	*proposalQueue
	wakeups *wakeups
}

func newTestQueue() testQueue {
	w := new(wakeups)
	return testQueue{newProposalQueue(func() { w.give(wakeForProposals) }), w}
}

func awake(q testQueue) bool { return q.wakeups.take() != 0 }

func TestProposalQueueOrder(t *testing.T) {
	q := newTestQueue()
	for _, name := range []string{"a", "b", "c", "d", "e"} {
		q.put(proposal(name, 100), 0)
	}
	for _, tt := range []struct {
		maxBytes int
		want     string
	}{
		{200, "a b"},
		{199, "c"},
		{1, "d"}, // At least one proposal is taken, whatever the byte limit.
		{1000, "e"},
		{1000, ""},
	} {
		if got := proposalNames(q.take(1, tt.maxBytes)); got != tt.want {
			t.Errorf("take(%d) = %q, want %q", tt.maxBytes, got, tt.want)
		}
	}
	if q.bytes != 0 {
		t.Errorf("the empty queue still counts %d bytes", q.bytes)
	}
}

// Callers that get their results together share the next batch too, although the first of them
// wakes the main loop.
func TestCallersOfABatchStayTogether(t *testing.T) {
	if race.Enabled {
		t.Skip("the race detector shuffles the order of goroutines")
	}
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	const callers, trials = 4, 100
	together := 0
	for range trials {
		race.Synctest(t, func(*testing.T) {
			loop := sleeper{summons: make(chan struct{}, 1)}
			q := newProposalQueue(loop.summon)
			for range callers {
				go func() {
					first := proposal("first", 100)
					q.put(first, 0)
					_ = first.Error()
					q.put(proposal("second", 100), 0)
				}()
			}
			synctest.Wait()
			<-loop.summons
			for _, f := range q.take(1, maxBatchBytes) {
				f.respond(nil)
			}
			<-loop.summons
			if q.len() == callers {
				together++
			}
		})
	}
	// A preemption can split a batch.
	if together < trials/2 {
		t.Errorf("the callers stayed together in %d of %d trials", together, trials)
	}
}

// The queue has a threshold, which wakeAt sets. The queue wakes the main loop and hands out
// proposals only once it holds that many proposals, or enough bytes for a full batch. With the
// threshold "never", the queue does neither.
func TestProposalQueueEnough(t *testing.T) {
	q := newTestQueue()
	q.wakeAt(2)
	q.put(proposal("a", 100), 0)
	if awake(q) || q.take(2, 1000) != nil {
		t.Error("one proposal met a threshold of two")
	}
	q.put(proposal("b", 100), 0)
	if !awake(q) {
		t.Error("two proposals did not wake the main loop at a threshold of two")
	}
	if q.wakeAt(3); awake(q) {
		t.Error("two proposals met a threshold of three")
	}
	if q.wakeAt(1); !awake(q) {
		t.Error("lowering the threshold to one did not wake the main loop")
	}
	q.wakeAt(10)
	if q.put(proposal("large", maxBatchBytes), 0); !awake(q) {
		t.Error("a full batch of bytes did not wake the main loop")
	}
	if q.wakeAt(never); awake(q) || q.take(never, 1000) != nil {
		t.Error("the queue woke the main loop or handed out proposals at the threshold never")
	}
	if got := proposalNames(q.take(10, 2*maxBatchBytes)); got != "a b large" {
		t.Errorf("take returned %q, want all three proposals", got)
	}
}

// Several queued proposals wake the main loop only once. After the main loop has taken them, a new
// proposal wakes it again.
func TestProposalQueueWakes(t *testing.T) {
	q := newTestQueue()
	if awake(q) {
		t.Error("an empty queue woke the main loop")
	}
	q.put(proposal("a", 100), 0)
	q.put(proposal("b", 100), 0)
	if !awake(q) || awake(q) {
		t.Error("two proposals did not wake the main loop exactly once")
	}
	q.take(1, 1000)
	q.put(proposal("c", 100), 0)
	if !awake(q) {
		t.Error("a later proposal did not wake the main loop")
	}
}

// Appending to a slice that take has returned does not overwrite the proposals that are still
// queued.
func TestProposalQueueTakeDoesNotAlias(t *testing.T) {
	q := newTestQueue()
	q.put(proposal("a", 100), 0)
	q.put(proposal("b", 100), 0)
	taken := q.take(1, 100)
	_ = append(taken, proposal("x", 100))
	if got := proposalNames(q.take(1, 1000)); got != "b" {
		t.Errorf("the queue holds %q, want b", got)
	}
}

// full returns a queue that two proposals have filled beyond its limit.
func full() testQueue {
	q := newTestQueue()
	q.put(proposal("a", queueBytes-1000), 0)
	// The queue accepts this proposal because it was still below its limit.
	q.put(proposal("b", 5000), 0)
	return q
}

func TestProposalQueueWaitsForRoom(t *testing.T) {
	race.Synctest(t, func(t *testing.T) {
		q := full()
		var wg sync.WaitGroup
		var queued []*logFuture
		for _, timeout := range []time.Duration{0, time.Hour} {
			f := proposal("late", 100)
			queued = append(queued, f)
			wg.Go(func() { q.put(f, timeout) })
		}
		synctest.Wait()
		if len(q.items) != 2 {
			t.Fatalf("%d proposals in a full queue", len(q.items))
		}
		if got := proposalNames(q.take(1, 1)); got != "a" {
			t.Fatalf("take returned %q, want a", got)
		}
		wg.Wait()
		if got := proposalNames(q.take(1, 10_000)); got != "b late late" {
			t.Errorf("then took %q", got)
		}
		for _, f := range queued {
			if completed(f) {
				t.Errorf("a queued proposal has completed: %v", f.Error())
			}
		}
	})
}

func completed(f *logFuture) bool {
	done, _ := f.completed()
	return done
}

// Taking proposals from the queue wakes the callers that wait for room, whether the queue was
// exactly at its size limit or above it.
func TestProposalQueueFullToTheByte(t *testing.T) {
	for _, over := range []int{0, 1} {
		q := newTestQueue()
		q.put(proposal("a", queueBytes+over), 0)
		room, err := q.tryPut(proposal("b", 100))
		if q.bytes != queueBytes+over || room == nil || err != nil {
			t.Fatalf("%d of %d bytes: %v, %v", q.bytes, queueBytes, room, err)
		}
		q.take(1, maxBatchBytes)
		select {
		case <-room.over:
		default:
			t.Errorf("a waiting caller was not woken after a take from a queue %d bytes over its limit", over)
		}
	}
}

// If the queue is still above its size limit after proposals were taken from it, callers that wait
// for room keep waiting.
func TestProposalQueueNoRoomYet(t *testing.T) {
	race.Synctest(t, func(t *testing.T) {
		q := newTestQueue()
		q.put(proposal("a", 100), 0)
		q.put(proposal("b", queueBytes), 0)
		f := proposal("late", 100)
		go q.put(f, time.Minute)
		synctest.Wait()
		q.take(1, 100)
		if f.Error() != ErrEnqueueTimeout {
			t.Errorf("the waiting proposal ended with %v, want ErrEnqueueTimeout", f.Error())
		}
	})
}

func TestProposalQueueTimeout(t *testing.T) {
	race.Synctest(t, func(t *testing.T) {
		q := full()
		f := proposal("late", 100)
		start := time.Now()
		q.put(f, 3*time.Second)
		if took := time.Since(start); took != 3*time.Second || f.Error() != ErrEnqueueTimeout {
			t.Errorf("put returned after %v with %v, want 3s and ErrEnqueueTimeout", took, f.Error())
		}
		if got := proposalNames(q.take(1, 2*queueBytes)); got != "a b" {
			t.Errorf("the queue held %q", got)
		}
	})
}

// Callers that wait for room are admitted in order of arrival, so none times out while later ones
// are served. A caller that has timed out is skipped.
func TestProposalQueueServesInOrder(t *testing.T) {
	race.Synctest(t, func(t *testing.T) {
		q := full()
		impatient := proposal("impatient", 100)
		for _, f := range []*logFuture{proposal("c", queueBytes), impatient, proposal("d", 100)} {
			timeout := time.Hour
			if f == impatient {
				timeout = time.Second
			}
			go q.put(f, timeout)
			synctest.Wait()
		}
		if err := impatient.Error(); err != ErrEnqueueTimeout {
			t.Errorf("the impatient proposal ended with %v, want ErrEnqueueTimeout", err)
		}
		q.take(1, 2*queueBytes) // This makes room for c only.
		go q.put(proposal("e", 100), time.Hour)
		synctest.Wait()
		for _, want := range []string{"c", "d e"} {
			if got := proposalNames(q.take(1, 2*queueBytes)); got != want {
				t.Errorf("took %q, want %q", got, want)
			}
		}
	})
}

// close fails the queued proposals, those that wait for room, and all later ones.
func TestProposalQueueClose(t *testing.T) {
	race.Synctest(t, func(t *testing.T) {
		q := newTestQueue()
		queued, waiting, late := proposal("queued", queueBytes), proposal("waiting", 100), proposal("late", 100)
		q.put(queued, 0)
		go q.put(waiting, 0)
		synctest.Wait()
		if completed(queued) || completed(waiting) {
			t.Fatal("a proposal completed before close")
		}
		q.close(ErrRaftShutdown)
		q.put(late, 0)
		for _, f := range []*logFuture{queued, waiting, late} {
			if err := f.Error(); !errors.Is(err, ErrRaftShutdown) {
				t.Errorf("the %s proposal ended with %v, want ErrRaftShutdown", f.log.Extensions, err)
			}
		}
		if got := q.take(1, 2*queueBytes); got != nil {
			t.Errorf("a closed queue gives %q", proposalNames(got))
		}
	})
}

// With many concurrent callers no proposal is lost, and each caller's proposals stay in order.
func TestProposalQueueConcurrent(t *testing.T) {
	q := newTestQueue()
	signal := signalOf(q.wakeups)
	const callers, each = 8, 200
	var wg sync.WaitGroup
	for c := range callers {
		wg.Go(func() {
			for i := range each {
				f := newLogFuture(Log{Term: uint64(c), Index: uint64(i)})
				f.log.Data = make([]byte, 100<<10)
				q.put(f, 0)
			}
		})
	}
	next := map[uint64]uint64{}
	for n := 0; n < callers*each; {
		<-signal
		q.wakeups.take()
		for batch := q.take(1, 1<<20); len(batch) > 0; batch = q.take(1, 1<<20) {
			for _, f := range batch {
				if next[f.log.Term] != f.log.Index {
					t.Fatalf("caller %d: proposal %d, want %d", f.log.Term, f.log.Index, next[f.log.Term])
				}
				next[f.log.Term]++
				n++
			}
		}
	}
	wg.Wait()
}

// When an overloaded leader is deposed, the futures of the proposals that still wait in its queue
// complete (R15).
func TestSaturatedLeaderDeposed(t *testing.T) {
	w := newWorld(t, 1)
	w.timers = true
	w.delay = func(from, to ServerID) time.Duration { return time.Millisecond }
	w.bootstrap("n1", "n2", "n3")
	for _, id := range w.ids {
		must(t, w.nodes[id].start())
	}
	var lead *simNode
	for lead == nil && w.tick() {
		for _, n := range w.nodes {
			if n.raft.state == Leader && n.raft.commit > 1 {
				lead = n
			}
		}
	}
	w.timers = false
	for id := range w.nodes {
		w.cut[link{lead.id, id}], w.cut[link{id, lead.id}] = true, true
	}
	cmd := string(make([]byte, 4<<20))
	var futures []*logFuture
	for range 18 {
		futures = append(futures, lead.apply(cmd))
	}
	lead.receive(&AppendEntriesRequest{
		RPCHeader: RPCHeader{3, []byte("nx"), []byte("addr-nx")}, Term: lead.raft.hardState.term + 1, Leader: []byte("addr-nx"),
	}, nil, func(any, error) {})
	if lead.raft.state != Follower {
		t.Fatalf("the old leader is still %v", lead.raft.state)
	}
	// The main loop handles the proposals only if it was woken for them.
	if lead.woke(wakeForProposals) {
		lead.step(proposalsEvent{})
	}
	for i, f := range futures {
		if done, _ := f.completed(); !done {
			t.Errorf("proposal %d hangs", i)
		}
	}
}

// A leader limits the bytes of unapplied entries that it holds, whether its disk or its FSM is
// slow.
func TestLeaderBoundsWhatItHolds(t *testing.T) {
	need.Slow(t)
	for _, hold := range []string{"hold", "holdfsm"} {
		t.Run(hold, func(t *testing.T) {
			s := newStage(t)
			s.do([]string{"cluster", "3"})
			s.do([]string{"lead", "n1"})
			s.do([]string{hold, "n1"})
			n1 := s.node("n1")
			cmd := strings.Repeat("x", 8<<20)
			for range 30 { // The commands add up to 240 MiB.
				f := newLogFuture(Log{Data: []byte(cmd)})
				// The put fails once the queue is full, which is intended.
				n1.raft.proposals.put(f, 1)
				for n1.woke(wakeForProposals) {
					n1.step(proposalsEvent{})
				}
				s.run(nil)
				s.log.Reset()
			}
			held := 0
			for _, e := range n1.raft.writer.pending.entries {
				held += logSize(e)
			}
			for _, f := range n1.raft.committedCalls.futures {
				held += logSize(f.log)
			}
			if held > 2*maxUnapplied {
				t.Errorf("the leader holds %d MiB", held>>20)
			}
		})
	}
}

// A withdrawn proposal leaves the queue at once, wherever it is, and frees its share of the budget.
func TestProposalQueueFreesWithdrawnProposals(t *testing.T) {
	var pool budget.Pool
	pool.Resize(1 << 20)
	q := newTestQueue()
	q.share.Pool = &pool
	all := map[string]*logFuture{}
	for _, name := range []string{"a", "b", "c", "d", "e"} {
		all[name] = proposal(name, 100)
		q.put(all[name], 0)
	}
	q.take(1, 1)
	for _, name := range []string{"a", "d", "d", "b"} {
		q.remove(all[name])
	}
	if used, left := pool.Used(), proposalNames(q.take(1, 1000)); used != 200 || left != "c e" {
		t.Errorf("the queue holds %q, and is charged %d bytes", left, used)
	}
}

// Withdrawing a proposal moves no others, until the gaps make up half of the queue.
func TestWithdrawalsCostLinearTime(t *testing.T) {
	q := newTestQueue()
	all := make([]*logFuture, 1000)
	for i := range all {
		all[i] = proposal("a", 100)
		q.put(all[i], 0)
	}
	moves := 0
	for i := len(all) - 1; i > 0; i-- {
		oldest := &q.items[0]
		q.remove(all[i])
		if *oldest != all[0] {
			moves++
		}
		if q.len() != i || len(q.items) > 2*i {
			t.Fatalf("the queue counts %d of %d proposals, in %d places", q.len(), i, len(q.items))
		}
	}
	if moves > 10 {
		t.Errorf("the oldest proposal was moved %d times", moves)
	}
}

// crowdedQueue returns a queue that is full of local proposals, with as many waiting, and a
// function that forwards a batch to it. Every proposal has 1 MiB.
func crowdedQueue() (q *proposalQueue, forward func(count int) []*logFuture) {
	q = newProposalQueue(func() {})
	data := make([]byte, 1<<20)
	for range 2 * queueBytes / len(data) {
		_, _ = q.tryPut(newLogFuture(Log{Data: data}))
	}
	return q, func(count int) (futures []*logFuture) {
		batch := new(receivedBatch)
		batch.unsettled.Store(int32(count + 1)) // there is nobody to respond to
		for i := range count {
			futures = append(futures, newLogFuture(Log{Data: data}))
			futures[i].forwardedBatch = batch
		}
		go q.putForwarded("follower", futures)
		synctest.Wait()
		return futures
	}
}

// A follower and the leader's own callers share a crowded queue evenly.
func TestServersShareACrowdedQueue(t *testing.T) {
	race.Synctest(t, func(t *testing.T) {
		q, forward := crowdedQueue()
		defer q.close(ErrRaftShutdown)
		forward(40)
		var limit overload.Limit
		limit.Observe(time.Now(), overload.Log{}, 0)
		forwarded := 0
		for range 20 {
			if q.takeWithin(&limit, new(atomic.Uint64), 1, 1)[0].forwardedBatch != nil {
				forwarded++
			}
		}
		if forwarded < 9 || forwarded > 11 {
			t.Errorf("%d of 20 proposals are the follower's", forwarded)
		}
	})
}

// A forwarded batch stops waiting when its server sends another, or the queue is closed.
func TestWaitingBatchEnds(t *testing.T) {
	race.Synctest(t, func(t *testing.T) {
		q, forward := crowdedQueue()
		first, second := forward(1), forward(1)
		q.close(ErrRaftShutdown)
		third := forward(1)
		if a, b, c := first[0].err, second[0].err, third[0].err; a != errBatchReplaced || b != ErrRaftShutdown || c != ErrRaftShutdown {
			t.Errorf("the batches end with %v, %v and %v", a, b, c)
		}
	})
}

// awaitedEntries determines the outcome of a forwarded command from the command's index and term.
// Each test case is a list of events. "3@2" applies entry 3 of term 2. "snapshot:3@2" restores a
// snapshot. "await:3@2" waits for the command with that index and term. "owe" forwards the command
// to the leader, and "settle" delivers the leader's answer.
func TestAwaitedEntries(t *testing.T) {
	for _, tt := range []struct {
		story string
		want  error
	}{
		{"2@2 await:3@2 3@2", nil},
		{"2@2 await:3@2 3@3", errOverwritten},
		{"2@2 await:5@2 3@3", errOverwritten}, // A log that has 3@3 cannot have 5@2.
		{"owe 2@2 3@3 await:5@2 settle", errOverwritten},
		// The snapshot may come from a user's Restore, for instance.
		{"2@2 await:3@2 snapshot:3@2", undecided.ErrCovered},
		{"2@2 await:3@2 snapshot:5@3", undecided.ErrCovered},
		{"2@2 await:7@2 snapshot:5@3", errOverwritten},
		{"2@2 await:3@2", errPending},
		{"2@2 await:4@2 3@2", errPending},

		// In the following cases the leader's answer arrives after the entry has been applied.
		{"owe 2@2 3@2 4@2 await:3@2 settle", nil},
		{"owe 2@2 3@3 4@3 await:3@2 settle", errOverwritten},
		{"owe 2@2 3@2 snapshot:4@2 await:3@2 settle", undecided.ErrCovered},
		{"owe 2@2 3@2 many await:3@2 settle", undecided.ErrCovered},
		{"owe 2@2 3@2 settle await:3@2", undecided.ErrCovered},
		{"2@2 await:3@2 close", ErrRaftShutdown},
		{"2@2 close await:3@2", ErrRaftShutdown},
	} {
		var w awaitedEntries
		f := newLogFuture(Log{})
		for step := range strings.FieldsSeq(tt.story) {
			what, at, _ := strings.Cut(step, ":")
			switch what {
			case "owe":
				w.BeginBatch()
			case "settle":
				w.EndBatch()
			case "close":
				w.Close(ErrRaftShutdown)
			case "many":
				for i := range uint64(undecided.MaxRecent) {
					w.applied(appliedEntry{id: entryID{4 + i, 2}})
				}
			case "await":
				id := parseID(t, at)
				f.log.Index, f.log.Term = id.index, id.term
				w.await(f)
			case "snapshot":
				id := parseID(t, at)
				w.Restored(id.index, id.term)
			default:
				w.applied(appliedEntry{id: parseID(t, what), response: what})
			}
		}
		done, err := f.completed()
		if !done {
			err = errPending
		}
		if !errors.Is(err, tt.want) || err == nil && f.response != "3@2" {
			t.Errorf("%s: %v, response %v, want %v", tt.story, err, f.response, tt.want)
		}
		if done && w.IsActive() {
			t.Errorf("%s: the FSM runner still reports entries after the command has ended", tt.story)
		}
	}
}

var errPending = errors.New("pending")

// A follower takes a read index only from the server that it has asked (R26).
func TestWhoseReadIndexAFollowerTakes(t *testing.T) {
	r := staged(t, "cluster 3").node("n2").raft
	call := &forwardCall{to: Server{ID: "n1", Address: addrOf("n1")}, round: new(readRound)}
	for from, want := range map[string]bool{"n1": true, "n3": false, "stranger": false} {
		resp := &ForwardResponse{RPCHeader: RPCHeader{ID: []byte(from)}}
		resp.setIndex(2)
		e := r.forwardAnswered(call, resp, nil)
		if _, got := e.readIndex(); got != want {
			t.Errorf("the answer of %s counts: %v, want %v", from, got, want)
		}
	}
}

// A leader accepts a forwarded command only from a member, and only for its own term (R22).
func TestWhoseCommandsALeaderTakes(t *testing.T) {
	s := newStage(t)
	for _, line := range []string{"cluster 2", "lead n1"} {
		s.do(strings.Fields(line))
	}
	l := s.node("n1").raft.leadership
	for _, tt := range []struct {
		from ServerID
		term uint64
		want error
	}{
		{"n2", l.term, nil},
		{"n2", l.term - 1, ErrNotLeader},
		{"stranger", l.term, errNotMember},
	} {
		if got := l.checkForwarder(&receivedBatch{from: tt.from, term: tt.term}); got != tt.want {
			t.Errorf("a command of %s in term %d: %v, want %v", tt.from, tt.term, got, tt.want)
		}
	}
}

// staged returns a cluster whose first server leads.
func staged(t *testing.T, cluster string) *stage {
	s := newStage(t)
	for _, line := range []string{cluster, "lead n1"} {
		s.do(strings.Fields(line))
	}
	return s
}

// Commands that their callers abandoned while there was no leader do not delay the next command,
// even if they fill several batches.
func TestGivenUpCommandsHoldUpNobody(t *testing.T) {
	s := staged(t, "cluster 3")
	n := s.node("n2")
	for range 3 {
		f := newLogFuture(Log{Data: make([]byte, forwardBytes)})
		f.claim.Store(givenUp)
		n.raft.toForward.put(f, 0)
	}
	f := n.propose("x")
	s.run(nil)
	if done, err := f.completed(); !done || err != nil {
		t.Errorf("the next command is done: %t, error %v; want success", done, err)
	}
}

// forwarded returns a request with which a follower forwards one command to the leader. The request
// has the given term and sequence number.
func forwarded(from string, term, number uint64) *ForwardRequest {
	return &ForwardRequest{
		RPCHeader: RPCHeader{ProtocolVersion: 3, ID: []byte(from)},
		Kind:      ForwardCommands, Term: term, Session: 1, Number: number, Commands: [][]byte{[]byte("x")},
	}
}

// If a follower resends a forwarded request while waiting for the answer, the leader keeps only one
// copy of the request.
func TestRepeatedForwardIsNotKept(t *testing.T) {
	s := staged(t, "cluster 2")
	r := s.node("n1").raft
	var again weak.Pointer[ForwardRequest]
	for range 2 {
		req := forwarded("n2", r.hardState.term, 1)
		again = weak.Make(req)
		r.received.admit(r.shared, RPC{Command: req, RespChan: make(chan RPCResponse, 1)}, req)
	}
	runtime.GC()
	if again.Value() != nil {
		t.Error("the second request is still in memory")
	}
	runtime.KeepAlive(s)
}

// The first attempt may arrive after its repetition, and even after the sender's next batch.
func TestLateCopyOfAnOlderBatchIsNotAppended(t *testing.T) {
	s := staged(t, "cluster 2")
	r := s.node("n1").raft
	for _, number := range []uint64{1, 2, 1} {
		s.send("n2", "n1", forwarded("n2", r.hardState.term, number), nil, func(any, error) {})
		s.run(nil)
	}
	if cmds := s.node("n1").fsm.cmds; len(cmds) != 2 {
		t.Errorf("the leader has applied %q", cmds)
	}
}

// A leader remembers forwarded batches only for members, so strangers cannot use up its memory.
func TestStrangersAreNotRemembered(t *testing.T) {
	s := staged(t, "cluster 2")
	r := s.node("n1").raft
	for i := range 100 {
		req := forwarded(fmt.Sprint("stranger", i), r.hardState.term, 1)
		r.received.admit(r.shared, RPC{Command: req, RespChan: make(chan RPCResponse, 1)}, req)
	}
	if n := len(r.received.last); n > 0 {
		t.Errorf("%d strangers are remembered", n)
	}
}

// The leader does not remember that it has refused a server that is no member. A delayed request for
// the same batch may arrive once the server is added, so a refused repetition proves nothing (R22).
func TestRefusalOfANonMemberDoesNotCoverAnEarlierRequest(t *testing.T) {
	s := newStage(t).perform("cluster 3", "lead n1", "cut n3", "propose n3 x", "run", "change n1 remove n3", "run", "wait 1s n1")
	s.refuses = func(to ServerID, _ any) bool { return to == "n3" } // n3 misses its removal
	s.expect("propose n3 x: index=0 response=<nil> err=the outcome is unknown: the leader has refused a repeated request",
		"heal", "wait 300ms n3", "results")
}
