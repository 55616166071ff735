package raft

import (
	"errors"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft/internal/testkit/race"
)

// proposal returns a future of an entry that counts size bytes.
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

// testQueue is a queue of proposals with what it wakes.
type testQueue struct {
	*proposalQueue
	wakeups *wakeups
}

func newTestQueue() testQueue {
	w := newWakeups()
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
		{1, "d"}, // one at least
		{1000, "e"},
		{1000, ""},
	} {
		if got := proposalNames(q.take(1, tt.maxBytes)); got != tt.want {
			t.Errorf("take(%d) = %q, want %q", tt.maxBytes, got, tt.want)
		}
	}
	if q.bytes != 0 {
		t.Errorf("empty, and %d bytes", q.bytes)
	}
}

// Main is woken when there are as many proposals as it wants, or a full batch of bytes;
// never if it wants none. Less than that it does not get.
func TestProposalQueueEnough(t *testing.T) {
	q := newTestQueue()
	q.wakeAt(2)
	q.put(proposal("a", 100), 0)
	if awake(q) || q.take(2, 1000) != nil {
		t.Error("one is enough for two")
	}
	q.put(proposal("b", 100), 0)
	if !awake(q) {
		t.Error("two have come, and main sleeps")
	}
	if q.wakeAt(3); awake(q) {
		t.Error("two are enough for three")
	}
	if q.wakeAt(1); !awake(q) {
		t.Error("one would do, and main sleeps")
	}
	q.wakeAt(10)
	if q.put(proposal("large", maxBatchBytes), 0); !awake(q) {
		t.Error("main sleeps beside a full batch")
	}
	if q.wakeAt(never); awake(q) || q.take(never, 1000) != nil {
		t.Error("main gets what it does not want")
	}
	if got := proposalNames(q.take(10, 2*maxBatchBytes)); got != "a b large" {
		t.Errorf("took %q", got)
	}
}

// Main is woken once for all that it can take at once, and again for what comes
// later.
func TestProposalQueueWakes(t *testing.T) {
	q := newTestQueue()
	if awake(q) {
		t.Error("awake for nothing")
	}
	q.put(proposal("a", 100), 0)
	q.put(proposal("b", 100), 0)
	if !awake(q) || awake(q) {
		t.Error("not woken once")
	}
	q.take(1, 1000)
	q.put(proposal("c", 100), 0)
	if !awake(q) {
		t.Error("not woken again")
	}
}

// What was taken stays as it is, whatever comes later.
func TestProposalQueueTakenIsOurs(t *testing.T) {
	q := newTestQueue()
	q.put(proposal("a", 100), 0)
	q.put(proposal("b", 100), 0)
	taken := q.take(1, 100)
	_ = append(taken, proposal("x", 100))
	if got := proposalNames(q.take(1, 1000)); got != "b" {
		t.Errorf("the queue holds %q, want b", got)
	}
}

// full returns a queue past its bound, with two proposals.
func full() testQueue {
	q := newTestQueue()
	q.put(proposal("a", queueBytes-1000), 0)
	q.put(proposal("b", 5000), 0) // there was room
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
			t.Fatalf("took %q", got)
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

// Who waits for room learns of it, however full the queue was.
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
			t.Errorf("nobody is told of the room in a queue that had %d bytes more than it may", over)
		}
	}
}

// A take that leaves the queue above its bound lets nobody in.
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
			t.Errorf("error %v", f.Error())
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
			t.Errorf("after %v: %v", took, f.Error())
		}
		if got := proposalNames(q.take(1, 2*queueBytes)); got != "a b" {
			t.Errorf("the queue held %q", got)
		}
	})
}

// Who waits for room gets it before all who come later, so a caller whose turn it is does
// not run out of time while others are served. Who has left is passed over.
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
			t.Errorf("error %v", err)
		}
		q.take(1, 2*queueBytes) // room for c only
		go q.put(proposal("e", 100), time.Hour)
		synctest.Wait()
		for _, want := range []string{"c", "d e"} {
			if got := proposalNames(q.take(1, 2*queueBytes)); got != want {
				t.Errorf("took %q, want %q", got, want)
			}
		}
	})
}

// close completes what is queued, what waits for room and what comes later.
func TestProposalQueueClose(t *testing.T) {
	race.Synctest(t, func(t *testing.T) {
		q := newTestQueue()
		queued, waiting, late := proposal("queued", queueBytes), proposal("waiting", 100), proposal("late", 100)
		q.put(queued, 0)
		go q.put(waiting, 0)
		synctest.Wait()
		if completed(queued) || completed(waiting) {
			t.Fatal("completed too early")
		}
		q.close(ErrRaftShutdown)
		q.put(late, 0)
		for _, f := range []*logFuture{queued, waiting, late} {
			if err := f.Error(); !errors.Is(err, ErrRaftShutdown) {
				t.Errorf("%s: %v", f.log.Extensions, err)
			}
		}
		if got := q.take(1, 2*queueBytes); got != nil {
			t.Errorf("a closed queue gives %q", proposalNames(got))
		}
	})
}

// Many callers and one taker lose nothing, and keep each caller's order.
func TestProposalQueueConcurrent(t *testing.T) {
	q := newTestQueue()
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
		<-q.wakeups.signal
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

// Proposals that wait in the queue of a saturated leader complete when it is deposed
// (R15).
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
		RPCHeader: RPCHeader{3, []byte("nx"), []byte("addr-nx")}, Term: lead.raft.hard.term + 1, Leader: []byte("addr-nx"),
	}, nil, func(interface{}, error) {})
	if lead.raft.state != Follower {
		t.Fatalf("still %v", lead.raft.state)
	}
	// What main does when it is woken, if it is.
	if lead.woke(wakeForProposals) {
		lead.step(proposalsEvent{})
	}
	for i, f := range futures {
		if done, _ := f.completed(); !done {
			t.Errorf("proposal %d hangs", i)
		}
	}
}

// A leader takes no more than it may hold, whether its disk or its FSM is slow.
func TestLeaderBoundsWhatItHolds(t *testing.T) {
	for _, hold := range []string{"hold", "holdfsm"} {
		t.Run(hold, func(t *testing.T) {
			s := newStage(t)
			s.do([]string{"cluster", "3"})
			s.do([]string{"lead", "n1"})
			s.do([]string{hold, "n1"})
			n1 := s.node("n1")
			cmd := strings.Repeat("x", 8<<20)
			for range 30 { // 240 MiB
				f := newLogFuture(Log{Data: []byte(cmd)})
				n1.raft.proposals.put(f, 1) // fails when the queue is full, as it should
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
			for _, f := range n1.raft.settled {
				held += logSize(f.log)
			}
			if held > 2*maxUnapplied {
				t.Errorf("the leader holds %d MiB", held>>20)
			}
		})
	}
}
