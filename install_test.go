package raft

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/internal/phrase"
	"github.com/hashicorp/raft/internal/progress"
	"github.com/hashicorp/raft/internal/snapdir"
	"github.com/hashicorp/raft/internal/vfs"
)

// This file tests how a leader sends its snapshot, and how a follower judges, receives and installs
// it.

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
			if _, err := r.receive(odd.delivery, odd.from, len(r.state)); err != snapdir.ErrCannotResume {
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
	var stream snapdir.PartialStream
	r.partialSnapshot.Begin(&stream, 7)
	r.partialSnapshot.Complete(&stream, int64(len(r.state)))
	r.partialSnapshot.Refuse(7, errInjected)
	r.partialSnapshot.Refuse(6, errors.New("the error of another transfer"))
	if got := r.answerArrived(7); !slices.Equal(got.Indexes, []uint64{0}) || string(got.Reason) != errInjected.Error() {
		t.Errorf("got offset %v and reason %q, want 0 and the injected error", got.Indexes, got.Reason)
	}
	r.partialSnapshot.Refuse(7, phrase.MarkPrivate(errors.New("a row"), nil))
	if got := r.answerArrived(7); string(got.Reason) != phrase.RedactionNotice {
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
	synctest.Test(t, func(t *testing.T) {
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
	synctest.Test(t, func(t *testing.T) {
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
		synctest.Sleep(time.Nanosecond)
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

// --- The leader's side

// With TrailingLogs 0, taking a snapshot empties the log. The node records on disk that the log was
// emptied on purpose, so that it does not report the log as lost after a restart.
func TestLogEmptiedOnPurpose(t *testing.T) {
	s := newStage(t)
	do := func(line string) { s.do(strings.Fields(line)) }
	do("cluster 1")
	do("lead n1")
	do("apply n1 a b c")
	s.run(nil)
	for range 2 { // The second snapshot has the same index, and replaces the first as the base.
		do("snapshot n1")
		s.run(nil)
	}
	n1 := s.node("n1")
	if last, _ := n1.disk.LastIndex(); last != 0 {
		t.Fatalf("the log still ends at %d", last)
	}
	record, err := loadNodeRecord(n1.disk)
	must(t, err)
	if record.BaseID == "" || record.BaseID != n1.raft.base.id() {
		t.Errorf("the disk says that the log is based on %q, want %q", record.BaseID, n1.raft.base.id())
	}
}

// If a service deletes entries above the last snapshot by itself, a follower that needs them gets a
// new snapshot.
func TestEntriesDeletedByTheService(t *testing.T) {
	s := newStage(t)
	do := func(line string) { s.do(strings.Fields(line)) }
	do("option trailing=100")
	do("cluster 3")
	do("lead n1")
	do("snapshot n1")
	s.run(nil)
	do("apply n1 a")
	s.run(nil)
	do("cut n3")
	do("apply n1 b c d e f")
	s.run(nil)
	n1 := s.node("n1")
	must(t, n1.disk.DeleteRange(1, n1.raft.log.last.index-1))
	n1.raft.log.trimTo(0)
	do("heal")
	do("wait 5s n1")
	if got, want := s.node("n3").raft.appliedIndex(), n1.raft.appliedIndex(); got != want {
		t.Errorf("the follower has applied entries up to %d, the leader up to %d", got, want)
	}
}

// The leader backs off from resending a snapshot that a follower cannot store.
func TestFailedInstallWaits(t *testing.T) {
	s := newStage(t)
	do := func(args ...string) { s.do(args) }
	do("cluster", "3")
	do("lead", "n1")
	do("cut", "n3")
	do("apply", "n1", "a", "b", "c")
	s.run(nil)
	do("snapshot", "n1")
	s.run(nil)
	attempts := 0
	s.node("n3").disk.fail = func(op string) error {
		if op != "create" {
			return nil
		}
		attempts++
		return syscall.ENOSPC
	}
	do("heal")
	do("wait", "10s", "n1")
	if attempts < 5 || attempts > 25 { // The backoff doubles up to one HeartbeatTimeout.
		t.Errorf("the snapshot was sent %d times in ten seconds", attempts)
	}
}

// oneTerm returns the logTerms of a leader in term 2. The leader's log has the given length, and
// all its entries are from term 1.
func oneTerm(last uint64) *logTerms {
	return &logTerms{raftLog{runs: []termRun{{1, 1}}, last: entryID{last, 1}}, 2, nil, ""}
}

// A leader sends the newest snapshot that ends with a committed entry of its own log. Other
// snapshots belong to another history, such as an abandoned restore, and are skipped.
func TestOpenNewestOfThisLog(t *testing.T) {
	files, err := NewFileSnapshotStoreWithLogger(t.TempDir(), 9, hclog.NewNullLogger())
	must(t, err)
	for _, id := range []entryID{{5, 1}, {10, 1}, {8, 3}, {14, 2}, {16, 3}} {
		sink, err := files.Create(1, id.index, id.term, Configuration{}, 1, addrTransport{})
		must(t, err)
		must(t, sink.Close())
	}
	for commit, want := range map[uint64]uint64{4: 0, 5: 5, 9: 5, 10: 10, 13: 10, 14: 14, 20: 14} {
		meta, source, err := openNewest(files, func() uint64 { return commit }, oneTerm(12), hclog.NewNullLogger())
		if want == 0 {
			if !errors.Is(err, errNoSnapshots) {
				t.Errorf("at commit index %d openNewest returned %v, %v; want errNoSnapshots", commit, meta, err)
			}
			continue
		}
		must(t, err)
		must(t, source.Close())
		if meta.Index != want {
			t.Errorf("commit %d: the snapshot at %d, want %d", commit, meta.Index, want)
		}
	}
}

// The copy of the log's terms that a snapshot sender uses does not change when the log is truncated
// later.
func TestLogTermsStay(t *testing.T) {
	s := newStage(t)
	s.do([]string{"cluster", "1"})
	s.do([]string{"lead", "n1"})
	r := s.node("n1").raft
	terms := r.leadership.logTerms()
	r.log.truncate(2)
	r.log.append([]*Log{{Index: 2, Term: 9}})
	if !terms.has(&SnapshotMeta{Index: 2, Term: 2}) || terms.has(&SnapshotMeta{Index: 2, Term: 9}) {
		t.Error("the terms have changed")
	}
}

// All snapshots that a server sends share one SnapshotSendRate, which can be changed at run time.
func TestSnapshotSendRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &shared{stopping: make(chan struct{})}
		send := func(size int64) {
			r := &outgoingReader{io.LimitReader(neverEnding{}, size), &outgoingSnapshot{over: make(chan struct{})}, s}
			if n, err := io.Copy(io.Discard, snapdir.Exact(r, size)); n != size || err != nil {
				t.Error(n, err)
			}
		}
		for _, tt := range []struct {
			rate      int64
			snapshots int
			want      time.Duration
		}{{1 << 20, 1, 8 * time.Second}, {4 << 20, 1, 2 * time.Second}, {4 << 20, 3, 6 * time.Second}, {0, 1, 0}} {
			s.config.Store(&Config{SnapshotSendRate: tt.rate})
			start := time.Now()
			var all sync.WaitGroup
			for range tt.snapshots {
				all.Go(func() { send(8 << 20) })
			}
			all.Wait()
			if took := time.Since(start); took != tt.want {
				t.Errorf("%d snapshots at %d bytes a second took %v, want %v", tt.snapshots, tt.rate, took, tt.want)
			}
		}
	})
}

// A snapshot that waits for the rate limit stops when the leadership ends or the server shuts down.
func TestSnapshotSendRateEnds(t *testing.T) {
	for _, end := range []func(*outgoingReader){
		func(r *outgoingReader) { close(r.outgoing.over) },
		func(r *outgoingReader) { close(r.server.stopping) },
	} {
		synctest.Test(t, func(t *testing.T) {
			r := &outgoingReader{neverEnding{}, &outgoingSnapshot{over: make(chan struct{})}, &shared{stopping: make(chan struct{})}}
			r.server.config.Store(&Config{SnapshotSendRate: minSendRate})
			time.AfterFunc(time.Second, func() { end(r) })
			start := time.Now()
			if _, err := io.Copy(io.Discard, r); err == nil || time.Since(start) != time.Second {
				t.Errorf("the copy returned %v after %v, want an error after 1s", err, time.Since(start))
			}
		})
	}
}

type neverEnding struct{}

func (neverEnding) Read(p []byte) (int, error) { return len(p), nil }

// shelf is a SnapshotStore whose snapshots are strings, newest first. Opening a snapshot that
// begins with "!" fails.
type shelf struct {
	SnapshotStore
	snapshots []string
	listErr   error
	open      int // number of readers that are still open
}

func (s *shelf) List() (list []*SnapshotMeta, err error) {
	for _, content := range s.snapshots {
		list = append(list, &SnapshotMeta{Version: 1, ID: content, Index: 1, Term: 1})
	}
	return list, s.listErr
}

func (s *shelf) Open(id string) (*SnapshotMeta, io.ReadCloser, error) {
	if strings.HasPrefix(id, "!") {
		return nil, nil, errors.New("CRC mismatch")
	}
	s.open++
	return &SnapshotMeta{Version: 1, ID: id}, &countedCloser{Reader: strings.NewReader(id), open: &s.open}, nil
}

// countedCloser decrements a counter on its first Close.
type countedCloser struct {
	io.Reader
	open   *int
	closed bool
}

func (c *countedCloser) Close() error {
	if !c.closed {
		c.closed = true
		*c.open--
	}
	return nil
}

func testLogger() (hclog.Logger, *bytes.Buffer) {
	var buf bytes.Buffer
	return hclog.New(&hclog.LoggerOptions{Output: &buf, Level: hclog.Debug, DisableTime: true}), &buf
}

// restorer adapts a function to an FSM. Its Restore method calls the function.
type restorer func(io.ReadCloser) error

func (r restorer) Restore(rc io.ReadCloser) error { return r(rc) }

func (r restorer) Apply(*Log) any { return nil }

func (r restorer) Snapshot() (FSMSnapshot, error) { return nil, errors.New("not supported") }

// A follower has caught up by a snapshot, and then loses its disk. The same snapshot helps it
// again, with or without entries in between, so the leader counts no failure.
func TestSameSnapshotHelpsTwice(t *testing.T) {
	for _, between := range []string{"wait 1s n1", "apply n1 d"} {
		s := spaceStage{newStage(t), t}
		s.play("cluster 3", "lead n1", "cut n3", "apply n1 a b c", "run", "snapshot n1", "run", "heal", "wait 2s n1", between, "run")
		n1 := s.node("n1").raft
		if p := n1.leadership.members.peer("n3"); p.progress.Match != n1.log.last.index || n1.log.lastCompacted.index == 0 {
			t.Fatalf("the follower has not caught up by a snapshot: %v", p.progress)
		}
		sent := snapshotSentEvent{outgoing: new(outgoingSnapshot), meta: &SnapshotMeta{Index: n1.log.snapshotEnd.index},
			resp: &InstallSnapshotResponse{Term: n1.hardState.term, Success: true}}
		if err := n1.leadership.checkInstalled(n1.leadership.members.peer("n3"), sent); err != nil {
			t.Errorf("after %q: %v", between, err)
		}
	}
}

// The pause after a snapshot that did not fit outlasts the deletion of the failed file, and ends
// with new space.
func TestUnfitSnapshotIsSentAfterAPause(t *testing.T) {
	for _, full := range []error{snapdir.ErrTooLarge, vfs.FullErrors()[0]} {
		l := staged(t, "cluster 3").node("n1").raft.leadership
		p := l.members.peers[0]
		p.install.outgoing = &outgoingSnapshot{peer: p, leaderTerm: l.leaderTerm, to: p.server, sent: l.node.now.Add(-time.Minute)}
		l.node.handleSnapshotSent(snapshotSentEvent{outgoing: p.install.outgoing, err: errors.New(full.Error())})
		p.health.reportedFlags = DiskLow | DiskFull
		if p.retrySnapshots(l.node.now, l.node.conf(), new(AppendEntriesResponse)); p.session.retryAt.Sub(l.node.now) != time.Minute {
			t.Errorf("%v: the leader does not pause for a minute", full)
		}
		l.node.now = l.node.now.Add(10 * time.Second)
		if p.retrySnapshots(l.node.now, l.node.conf(), new(AppendEntriesResponse)); p.session.retryAt.After(l.node.now) {
			t.Errorf("%v: the pause goes on although the follower has new space", full)
		}
	}
}

func TestUnfitSnapshotIsReportedUntilThereIsRoom(t *testing.T) {
	s := newSpaceStage(t)
	s.watch(fixedSpace(ampleSpace), "n2")
	n := s.node("n2").raft
	in := &incomingSnapshot{rpc: RPC{RespChan: make(chan RPCResponse, 1)}, req: &InstallSnapshotRequest{LastLogIndex: 100, LastLogTerm: n.hardState.term, Size: ampleSpace}}
	n.handleSnapshotReceived(snapshotReceivedEvent{incoming: in, err: snapdir.ErrTooLarge})
	for _, free := range []int64{ampleSpace, testDisk} {
		s.watch(fixedSpace(free), "n2")
		c, flags := n.conditions(), n.reportedFlags(n.now)
		if want := free == ampleSpace; c.Has(health.SnapshotTooLarge) != want || (flags&DiskLow != 0) != want {
			t.Errorf("with %d bytes free, the conditions are %q and the flags %v", free, c, flags)
		}
	}
}

// The snapshot is from a Restore of an earlier leader, and the cluster has gone on without it.
func TestUnfitSnapshotOfAnAbandonedRestoreIsForgotten(t *testing.T) {
	s := newSpaceStage(t)
	n := s.node("n2").raft
	n.noteOversizedSnapshot(&InstallSnapshotRequest{LastLogIndex: 1 << 32, LastLogTerm: n.hardState.term}, snapdir.ErrTooLarge)
	if s.perform("apply n1 a", "wait 100ms n1"); n.diskSpace.oversized.err == nil {
		t.Error("a commit in the snapshot's term has ended the condition")
	}
	if s.perform("crash n1", "wait 5s", "lead n3"); n.diskSpace.oversized.err != nil {
		t.Errorf("after a commit in a later term the server still reports: %v", n.diskSpace.oversized.err)
	}
}

// The leader's log ends at 20.
func TestPeerInstallRules(t *testing.T) {
	checkRules(t, func(in *stepInputs) phrases {
		var p peerInstall
		flags := map[string]Capabilities{"DiskLow": DiskLow, "DiskFull": DiskFull}
		return phrases{
			"send":                     func() { p.begin(new(outgoingSnapshot)) },
			"install _":                p.succeed,
			"fail after _":             func(took time.Duration) time.Duration { return p.fail(in.now, took, false) },
			"run out of space after _": func(took time.Duration) time.Duration { return p.fail(in.now, took, true) },
			"forgive":                  p.forgive,
			"heartbeat":                func() { p.hearHeartbeat(&AppendEntriesResponse{}) },
			"heartbeat that restores":  func() { p.hearHeartbeat(&AppendEntriesResponse{Capabilities: Restores}) },
			"heartbeat that asks":      func() { p.hearHeartbeat(&AppendEntriesResponse{NoRetryBackoff: true}) },
			"offer to resume":          func() { p.hearCapabilities(CountsArrived, true) },
			"acknowledge _":            func(match uint64) { p.hearAck(match, 20) },
			"expect a newer":           p.expectNewer,
			"waits if one is _":        func(state string) bool { return p.waitsForNewer(state == "coming") },
			"gains space without _":    func(flag string) bool { return p.hasGainedSpace(in.now, flags[flag]) },
			"awaits space":             func() bool { return p.awaitsSpace(&progress.Progress{State: progress.Installing}) },
			"restores if _":            func(state string) bool { return p.mayBeRestoring(state == "silent") },
			"probe":                    p.takeRestored,
			"_ is repeated":            p.isRepeated,
			"resumable":                func() bool { return p.outgoing.isCounted.Load() },
		}
	}, []rule{
		{"the pause doubles with each failure, until a success",
			"fail after 0s = 10ms; fail after 0s = 20ms; install 9; fail after 0s = 10ms"},
		{"a second failure pauses as long as it took, up to two minutes", "fail after 1m = 10ms; fail after 1m = 1m; fail after 1h = 2m"},
		{"a lack of space pauses so at once, up to ten minutes", "run out of space after 1m = 1m; run out of space after 1h = 10m"},
		{"a snapshot that was restored did fit",
			"heartbeat that restores; heartbeat; run out of space after 1m = 10ms; awaits space = false"},
		{"forgiving ends the backoff", "run out of space after 1m; forgive = true; forgive = false; fail after 1m = 10ms"},
		{"only the last failure shows a lack of space",
			"run out of space after 1s; awaits space = true; fail after 1s; awaits space = false"},
		{"a peer that only asks for a snapshot awaits no space", "run out of space after 1s; heartbeat that asks; awaits space = false"},
		{"nor does one that restores", "run out of space after 1s; heartbeat that restores; awaits space = false"},
		{"any cleared flag of the disk shows more space", "gains space without DiskFull = true; gains space without DiskLow = true"},
		{"room for commands is not room for a snapshot", "run out of space after 1s; wait 1m; gains space without DiskFull = false"},
		{"the cleanup of a transfer frees no new space",
			`run out of space after 1s; wait 4s; gains space without DiskLow = false; wait 1s;
			gains space without DiskLow = true; send; gains space without DiskLow = false`},
		{"a peer is probed once after its restore",
			"heartbeat; probe = false; heartbeat that restores; probe = false; heartbeat; probe = true; probe = false"},
		{"until that probe, a silent peer may be restoring",
			`restores if silent = false; heartbeat that restores; restores if heard = true;
			heartbeat; restores if heard = false; restores if silent = true`},
		{"a repeated snapshot is reported once",
			"install 9; acknowledge 9; 8 is repeated = false; 9 is repeated = true; 9 is repeated = false"},
		{"a snapshot that has helped may be sent again",
			"install 9; acknowledge 10; 9 is repeated = false; install 20; acknowledge 20; 20 is repeated = false"},
		{"an offer to resume holds for the running transfer and later ones",
			"send; resumable = false; offer to resume; resumable = true; install 9; send; resumable = true"},
		{"a transfer waits for a newer snapshot only while that is coming",
			"expect a newer; waits if one is coming = true; waits if one is over = false; waits if one is coming = false"},
	})
}

func newTestBase(log *raftLog, history *historyRecord) *logBase {
	return &logBase{log: log, writer: &writer{pending: new(batch)}, unfinished: new(unfinishedSnapshots), history: history}
}
