package nodes

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// This file tests RunAsLeader.

// jobRun is one call of a job, and what the job saw when it began.
type jobRun struct {
	ctx    context.Context
	token  uint64
	commit uint64
	term   uint64
	state  []string
}

// job is a call of RunAsLeader.
type job struct {
	c      *cluster
	cancel context.CancelFunc
	result chan error

	mu   sync.Mutex
	runs []jobRun
}

func untilDone(ctx context.Context) { <-ctx.Done() }

// startJob calls RunAsLeader in the background, with a job that records its run and then calls work.
func (n *node) startJob(work func(context.Context)) *job {
	ctx, cancel := context.WithCancel(context.Background())
	j, r, fsm := &job{c: n.c, cancel: cancel, result: make(chan error, 1)}, n.Raft, n.fsm
	go func() {
		j.result <- r.RunAsLeader(ctx, func(ctx context.Context, token uint64) {
			j.mu.Lock()
			j.runs = append(j.runs, jobRun{ctx, token, r.CommitIndex(), r.CurrentTerm(), fsm.list()})
			j.mu.Unlock()
			work(ctx)
		})
	}()
	return j
}

// started returns the runs so far, once every goroutine waits.
func (j *job) started() []jobRun {
	synctest.Wait()
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.Clone(j.runs)
}

// expect waits for the given number of runs, and returns the last, which must have begun on state.
func (j *job) expect(runs int, state ...string) jobRun {
	j.c.t.Helper()
	j.c.wait("the job to start", func() bool { return len(j.started()) >= runs })
	all := j.started()
	last := all[len(all)-1]
	if len(all) != runs || !slices.Equal(last.state, state) || last.token > last.commit && last.token != last.term {
		j.c.t.Fatalf("run %d has begun on %q, with the token %d and the commit index %d; want run %d on %q",
			len(all), last.state, last.token, last.commit, runs, state)
	}
	return last
}

func TestJobFollowsTheLeadership(t *testing.T) {
	bubble(t, options{latency: time.Millisecond}, func(t *testing.T, c *cluster) {
		first, followers := c.split()
		second := followers[0]
		second.fsm.apply.Hold()
		first.apply("a")
		last := first.LastIndex()
		onFirst, onSecond := first.startJob(untilDone), second.startJob(untilDone)
		run := onFirst.expect(1, "a")
		if first.LastIndex() != last {
			t.Error("RunAsLeader has appended an entry")
		}

		c.must(first.LeadershipTransferToServer(second.id, second.addr))
		c.wait("the transfer", func() bool { return second.State() == raft.Leader && second.CommitIndex() > last })
		if run.ctx.Err() == nil || len(onSecond.started()) > 0 {
			t.Error("the old job goes on, or the new one has started before its FSM has caught up")
		}
		second.fsm.apply.Release()
		next := onSecond.expect(1, "a")

		c.must(second.LeadershipTransferToServer(first.id, first.addr))
		if again := onFirst.expect(2, "a"); next.token <= run.token || again.token <= next.token {
			t.Errorf("the tokens are %d, %d and %d", run.token, next.token, again.token)
		}
	})
}

func TestJobBeginsWithAllCommittedEntries(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead := c.leader()
		lead.apply("a")
		lead.fsm.apply.Hold()
		lead.Apply([]byte("b"), 0)
		synctest.Wait()
		j := lead.startJob(untilDone)
		synctest.Wait()
		lead.fsm.apply.Release()
		j.expect(1, "a", "b")
	})
}

func TestJobOutlastsAFailedTransfer(t *testing.T) {
	bubble(t, options{}, func(t *testing.T, c *cluster) {
		lead, followers := c.split()
		j := lead.startJob(untilDone)
		j.expect(1)
		c.isolate(followers[0])
		if err := lead.LeadershipTransferToServer(followers[0].id, followers[0].addr).Error(); err == nil {
			t.Fatal("the transfer has succeeded")
		}
		lead.apply("a")
		if j.expect(1).ctx.Err() != nil {
			t.Error("the job's context has ended")
		}
	})
}

// beforeRestore is a journal that calls a function before each Restore.
type beforeRestore struct {
	*journal
	call func()
}

func (f beforeRestore) Restore(source io.ReadCloser) error {
	f.call()
	return f.journal.Restore(source)
}

func TestJobStartsAgainAfterARestore(t *testing.T) {
	for name, tt := range map[string]struct {
		snapshot string
		want     []string
	}{
		"restored":    {`["x"]`, []string{"x"}},
		"rolled back": {"rubbish", []string{"a", "b"}},
	} {
		t.Run(name, func(t *testing.T) {
			var lead *node
			var first jobRun
			bubble(t, options{latency: time.Millisecond, prepare: func(n *node) {
				n.user = func(j *journal) raft.FSM {
					j.applyTime = 10 * time.Millisecond
					return beforeRestore{j, func() {
						if n == lead && first.ctx.Err() == nil {
							t.Error("the FSM restores while the job's context goes on")
						}
					}}
				}
			}}, func(t *testing.T, c *cluster) {
				lead = c.leader()
				lead.apply("a")
				c.must(lead.Snapshot())
				j := lead.startJob(untilDone)
				first = j.expect(1, "a")
				lead.apply("b")
				before := lead.LastIndex()
				err := lead.Restore(&raft.SnapshotMeta{Version: 1, Size: int64(len(tt.snapshot))}, strings.NewReader(tt.snapshot), 0)
				next := j.expect(2, tt.want...)
				if next.ctx.Err() != nil || next.token < first.token || (next.token > before) != (err == nil) {
					t.Errorf("after Restore = %v at the index %d, the token %d follows %d", err, before, next.token, first.token)
				}
			})
		})
	}
}

// The index of a restore that no majority gets would lock out the jobs of all later leaders.
func TestJobGetsNoTokenFromAnUncommittedRestore(t *testing.T) {
	bubble(t, options{config: rarely}, func(t *testing.T, c *cluster) {
		old := c.leader()
		old.apply("a")
		j := old.startJob(untilDone)
		first := j.expect(1, "a")
		c.isolate(old)
		if err := old.restoreTo("x"); !errors.Is(err, raft.ErrLeadershipLost) {
			t.Fatalf("Restore without a majority: %v", err)
		}
		next := c.leaderOf(c.others(old)...).startJob(untilDone).expect(1, "a")
		c.heal()
		c.expect("a")
		if j.expect(1, "a"); next.token <= first.token {
			t.Errorf("the token %d follows %d", next.token, first.token)
		}
	})
}

func TestJobNeverRunsTwiceAtATime(t *testing.T) {
	bubble(t, options{size: 1}, func(t *testing.T, c *cluster) {
		lead, finish := c.leader(), make(chan struct{})
		j := lead.startJob(func(context.Context) { <-finish })
		j.expect(1)
		if err := errors.Join(lead.restoreTo("x"), lead.restoreTo("y")); err != nil {
			t.Fatal(err)
		}
		j.expect(1)
		close(finish)
		j.expect(2, "y")
		lead.apply("z")
		time.Sleep(time.Minute)
		j.expect(2, "y") // a job that has returned waits for the next leadership or restore
	})
}

func TestRunAsLeaderReturnsAfterItsJob(t *testing.T) {
	for want, end := range map[error]func(*node, *job){
		context.Canceled:     func(_ *node, j *job) { j.cancel() },
		raft.ErrRaftShutdown: func(n *node, _ *job) { n.stop() },
	} {
		bubble(t, options{}, func(t *testing.T, c *cluster) {
			lead, followers := c.split()
			finish := make(chan struct{})
			running, waiting := lead.startJob(func(context.Context) { <-finish }), followers[0].startJob(untilDone)
			run := running.expect(1)
			end(followers[0], waiting)
			end(lead, running)
			if synctest.Wait(); run.ctx.Err() == nil || len(running.result) > 0 {
				t.Error("the job's context goes on, or RunAsLeader has not waited for the job")
			}
			close(finish)
			if onLeader, onFollower := <-running.result, <-waiting.result; onLeader != want || onFollower != want {
				t.Errorf("RunAsLeader = %v on the leader, and %v on a follower; want %v", onLeader, onFollower, want)
			}
		})
	}
}
