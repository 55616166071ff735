package raft

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft/internal/node/partial"
	"github.com/hashicorp/raft/internal/redact"
	"github.com/hashicorp/raft/internal/testkit/race"
)

// This file tests how a follower judges, receives and installs a leader's snapshot.

// A follower accepts a leader's snapshot only if the snapshot's last entry is not already on the
// follower's disk (R11).
func TestJudgeSnapshot(t *testing.T) {
	s := newStage(t)
	s.do([]string{"cluster", "3"})
	r := s.node("n2").raft
	r.log.reset(entryID{10, 2})
	r.log.append(parseEntries(t, "11@2 12@2 13@3 14@3"))
	r.log.durable = 13
	r.fsm.applied.Store(12)
	for _, tt := range []struct {
		id          entryID
		wanted, has bool
	}{
		{entryID{5, 1}, false, true},  // This snapshot is older than the follower's own.
		{entryID{10, 2}, false, true}, // This is the follower's own snapshot.
		{entryID{12, 2}, false, true}, // This entry is applied.
		{entryID{13, 3}, false, true}, // This entry is durable in the log.
		{entryID{13, 4}, true, false}, // The log has a different entry at this index.
		{entryID{14, 3}, true, false}, // This entry is in the log, but not on disk yet.
		{entryID{20, 4}, true, false},
	} {
		if wanted, has := r.judgeSnapshot(tt.id); wanted != tt.wanted || has != tt.has {
			t.Errorf("%v: wanted %v, has %v, want %v, %v", tt.id, wanted, has, tt.wanted, tt.has)
		}
	}
}

// A received snapshot is rejected if it has fewer bytes than were announced.
func TestReceiveSnapshotSize(t *testing.T) {
	s := newStage(t)
	s.do([]string{"cluster", "3"})
	r := s.node("n1").raft
	const state = "the state"
	for size, want := range map[int64]error{int64(len(state)): nil, int64(len(state)) + 1: errShortRead} {
		in := &incomingSnapshot{
			rpc:    RPC{Reader: strings.NewReader(state)},
			req:    &InstallSnapshotRequest{Size: size},
			id:     entryID{5, 1},
			config: r.configs.latest(),
			logger: hclog.NewNullLogger(),
		}
		sink, err := r.receiveSnapshot(in)
		if err != want || (sink == nil) != (want != nil) {
			t.Errorf("%d bytes of %d: %v", len(state), size, err)
		}
	}
}

// receiving is a follower that receives snapshots of one fixed state.
type receiving struct {
	*shared
	files *FileSnapshotStore
	state []byte
}

func newReceiving(t *testing.T) *receiving {
	r := &receiving{&shared{trans: addrTransport{}, stopping: make(chan struct{})}, openSnapshots(t, t.TempDir(), 1), goldenPattern(100_000)}
	r.snaps = r.files
	r.published.cachedCopy.Store(new(status))
	t.Cleanup(r.partialSnapshot.Drop)
	return r
}

// receive sends the follower the bytes state[from:to]. The connection then breaks, unless those
// bytes complete the snapshot.
func (r *receiving) receive(delivery uint64, from, to int) (SnapshotSink, error) {
	var stream io.Reader = bytes.NewReader(r.state[from:to])
	if to < len(r.state) {
		stream = io.MultiReader(stream, iotest.ErrReader(errInjected))
	}
	return r.receiveSnapshot(&incomingSnapshot{
		rpc: RPC{Reader: stream},
		req: &InstallSnapshotRequest{Size: int64(len(r.state)), Delivery: delivery, Offset: int64(from)},
		id:  entryID{5, 1}, config: configEntry{1, oneVoter}, logger: hclog.NewNullLogger(),
	})
}

// expect checks how many bytes of a snapshot transfer have arrived, and how many unfinished
// snapshots exist.
func (r *receiving) expect(t *testing.T, delivery, arrived uint64, unfinished int) {
	t.Helper()
	if got := r.answerArrived(delivery).Indexes; !slices.Equal(got, []uint64{arrived}) {
		t.Errorf("%v bytes of delivery %d have arrived, want %d", got, delivery, arrived)
	}
	if got := names(t, r.files.files.Dir); len(got) != unfinished {
		t.Errorf("there are %v, want %d unfinished", got, unfinished)
	}
}

// After a broken connection, a snapshot transfer can resume exactly where the received bytes end. A
// request to resume a different transfer, or at a different offset, is refused.
func TestReceiveSnapshotInParts(t *testing.T) {
	r := newReceiving(t)
	for from, to := 0, 30_000; to < len(r.state); from, to = to, to+30_000 {
		if _, err := r.receive(7, from, to); !errors.Is(err, errInjected) {
			t.Fatal(err)
		}
		r.expect(t, 7, uint64(to), 1)
		r.expect(t, 8, 0, 1)
		for _, odd := range []struct {
			delivery uint64
			from     int
		}{{8, to}, {7, to - 1}, {7, to + 1}, {0, to}} {
			if _, err := r.receive(odd.delivery, odd.from, len(r.state)); err != partial.ErrCannotResume {
				t.Errorf("resuming delivery %d at offset %d returned %v, want partial.ErrCannotResume", odd.delivery, odd.from, err)
			}
		}
	}
	sink, err := r.receive(7, 90_000, len(r.state))
	must(t, err)
	must(t, sink.Close())
	_, rc, err := r.snaps.Open(sink.ID())
	must(t, err)
	defer rc.Close()
	if got, err := io.ReadAll(rc); err != nil || !bytes.Equal(got, r.state) {
		t.Errorf("the resumed snapshot reads as %d wrong bytes, error %v", len(got), err)
	}
}

// When a leader asks about a snapshot that the follower has fully received and refused, the
// follower reports the reason for the refusal. That reason is not reported for a later snapshot.
func TestRefusedSnapshotIsRemembered(t *testing.T) {
	r := newReceiving(t)
	var stream partial.Stream
	r.partialSnapshot.Begin(&stream, 7)
	r.partialSnapshot.Complete(&stream, int64(len(r.state)))
	r.partialSnapshot.Refuse(7, errInjected)
	r.partialSnapshot.Refuse(6, errors.New("the error of another transfer"))
	if got := r.answerArrived(7); !slices.Equal(got.Indexes, []uint64{0}) || string(got.Reason) != errInjected.Error() {
		t.Errorf("got offset %v and reason %q, want 0 and the injected error", got.Indexes, got.Reason)
	}
	r.partialSnapshot.Refuse(7, redact.Mark(errors.New("a row"), nil))
	if got := r.answerArrived(7); string(got.Reason) != redact.Notice {
		t.Errorf("got the reason %q for an error of the FSM", got.Reason)
	}
	if _, err := r.receive(8, 0, 10_000); !errors.Is(err, errInjected) {
		t.Fatal(err)
	}
	if got := r.answerArrived(8); !slices.Equal(got.Indexes, []uint64{10_000}) || got.Reason != nil {
		t.Errorf("the next snapshot has offset %v and reason %q, want 10000 and no reason", got.Indexes, got.Reason)
	}
}

// plainSinks is a store whose sinks, like those of a third-party store, do not support resuming a
// transfer.
type plainSinks struct{ SnapshotStore }

func (p plainSinks) Create(v SnapshotVersion, index, term uint64, c Configuration, ci uint64, trans Transport) (SnapshotSink, error) {
	sink, err := p.SnapshotStore.Create(v, index, term, c, ci, trans)
	return struct{ SnapshotSink }{sink}, err
}

// slowSnapshots is a store whose Create hangs for a minute.
type slowSnapshots struct{ SnapshotStore }

func (s slowSnapshots) Create(v SnapshotVersion, index, term uint64, c Configuration, ci uint64, trans Transport) (SnapshotSink, error) {
	time.Sleep(time.Minute)
	return s.SnapshotStore.Create(v, index, term, c, ci, trans)
}

// A hung disk does not delay the answer to a leader that asks how much of its snapshot has arrived.
func TestReceiveSnapshotOnHungDisk(t *testing.T) {
	race.Synctest(t, func(t *testing.T) {
		r := newReceiving(t)
		r.snaps = slowSnapshots{r.files}
		for delivery := range uint64(3) {
			go func() {
				if sink, err := r.receive(delivery+1, 0, len(r.state)); err == nil {
					_ = sink.Cancel()
				}
			}()
		}
		synctest.Wait()
		began := time.Now()
		for delivery := range uint64(3) {
			r.answerArrived(delivery + 1)
		}
		if waited := time.Since(began); waited > 0 {
			t.Errorf("the answers took %v", waited)
		}
		time.Sleep(time.Hour)
	})
}

// A partly received snapshot is kept only as long as its transfer can be resumed, and is dropped
// when the next snapshot begins.
func TestPartialSnapshotIsDropped(t *testing.T) {
	race.Synctest(t, func(t *testing.T) {
		r := newReceiving(t)
		begin := func(delivery uint64) {
			if _, err := r.receive(delivery, 0, 10_000); !errors.Is(err, errInjected) {
				t.Fatal(err)
			}
		}
		begin(0)
		r.expect(t, 0, 0, 0)
		begin(1)
		r.expect(t, 1, 10_000, 1)
		begin(2)
		r.expect(t, 1, 0, 1)
		time.Sleep(partLifetime - 1)
		r.expect(t, 2, 10_000, 1)
		time.Sleep(time.Nanosecond)
		synctest.Wait()
		r.expect(t, 2, 0, 0)
		begin(3)
		r.partialSnapshot.Drop()
		r.expect(t, 3, 0, 0)
		r.snaps = plainSinks{r.files}
		begin(4)
		r.expect(t, 4, 0, 0)
		r.snaps = r.files
		close(r.stopping)
		begin(5)
		r.expect(t, 5, 0, 0)
	})
}

// A snapshot whose installation finishes in a later term is not acknowledged to its sender (R11).
func TestInstallAnsweredInLaterTerm(t *testing.T) {
	s := newStage(t)
	s.do([]string{"cluster", "3"})
	r := s.node("n2").raft
	for _, tt := range []struct {
		term uint64 // the term of the request
		err  error
		want InstallSnapshotResponse
	}{
		{r.hardState.term, nil, InstallSnapshotResponse{Term: r.hardState.term, Success: true}},
		{r.hardState.term, io.ErrUnexpectedEOF, InstallSnapshotResponse{Term: r.hardState.term}},
		{r.hardState.term - 1, nil, InstallSnapshotResponse{Term: r.hardState.term}},
	} {
		answer := make(chan RPCResponse, 1)
		r.answerInstall(&incomingSnapshot{rpc: RPC{RespChan: answer}, req: &InstallSnapshotRequest{Term: tt.term}}, tt.err)
		got := <-answer
		if resp := got.Response.(*InstallSnapshotResponse); resp.Success != tt.want.Success || resp.Term != tt.want.Term || got.Error != tt.err {
			t.Errorf("a snapshot of term %d that ended with %v in term %d: %+v, %v", tt.term, tt.err, r.hardState.term, *resp, got.Error)
		}
	}
}

// A server is taking a snapshot when it installs a newer one from the leader. The server abandons
// its own snapshot, because it no longer has the configuration that it would have to store in that
// snapshot.
func TestSnapshotOvertakenByInstall(t *testing.T) {
	s := newStage(t)
	do := func(args ...string) { s.do(args) }
	do("cluster", "3")
	do("lead", "n1")
	n1, n3 := s.node("n1"), s.node("n3")
	n1.apply("a")
	s.run(nil)
	s.now = s.now.Add(1e8)
	n1.step(timeoutEvent{})
	s.run(nil)
	n3.snapshot()
	for n3.task == nil { // The node surveys its store first.
		s.tick()
	}
	task := n3.task // The test holds back the FSM's snapshot task.
	n3.task = nil
	answer := n3.raft.fsm.do(task)
	req := &InstallSnapshotRequest{RPCHeader: n1.raft.header, SnapshotVersion: 1, Term: 2, Leader: n1.raft.header.Addr,
		LastLogIndex: 9, LastLogTerm: 2, ConfigurationIndex: 8, Configuration: EncodeConfiguration(n3.raft.configs.latest().config)}
	n3.receive(req, nil, func(any, error) {})
	s.run(nil)
	n3.step(answer)
	s.run(nil)
	for _, snap := range n3.disk.snaps {
		if snap.meta.ConfigurationIndex > snap.meta.Index {
			t.Errorf("snapshot at %d has the configuration of %d", snap.meta.Index, snap.meta.ConfigurationIndex)
		}
	}
}

// A candidate stops campaigning just before a received snapshot becomes visible in its snapshot
// store. If it crashed after that point, it would restart from the snapshot and no longer have the
// log that its vote requests described.
func TestCandidateYieldsToSnapshot(t *testing.T) {
	n := staged(t, "cluster 3").node("n2").raft
	n.become(Candidate, n.hardState.term+1, "")
	in := &incomingSnapshot{id: entryID{9, 2}, req: &InstallSnapshotRequest{Term: n.hardState.term}}
	n.incomingSnapshot = in
	n.handleSnapshotReceived(snapshotReceivedEvent{in, new(cancelledSink), nil})
	if n.state != Follower || n.checkEligibility() {
		t.Errorf("the node is %v, or may campaign, while the snapshot is being closed", n.state)
	}
}

// A node's FSM has refused a snapshot. The node stops retrying that snapshot once its log has
// entries from a term later than the term in which the snapshot was sent. Restoring the snapshot
// would discard those entries.
func TestRefusedSnapshotIsNotRetriedOverNewerEntries(t *testing.T) {
	n := staged(t, "cluster 3").node("n2").raft
	for _, sentIn := range []uint64{2, 1} {
		job := &restoreJob{id: entryID{9, 1}, sentIn: sentIn, done: func(error) {}}
		n.fsmWork.restore, n.fsmWork.retry, n.fsmWork.retryAt = nil, job, n.now
		n.checkFSM()
		if got := n.fsmWork.restore == job; got != (sentIn >= n.log.last.term) {
			t.Errorf("a snapshot sent in term %d is tried on a log of term %d: %t", sentIn, n.log.last.term, got)
		}
	}
}
