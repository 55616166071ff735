package nodes

import (
	"context"
	"errors"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This file checks that a diverged server gives no answer from its FSM (R41).

// diverge has a comparison find that a server's state differs.
func (n *node) diverge(settings *digestSettings) {
	n.c.t.Helper()
	settings.isWrong.Store(true)
	n.compare()
	n.c.wantMarked(n)
}

func wantDiverged(t *testing.T, hasNoEffect bool, errs map[string]error) {
	t.Helper()
	for call, err := range errs {
		if !errors.Is(err, raft.ErrDiverged) || errors.Is(err, raft.ErrNoEffect) != hasNoEffect {
			t.Errorf("%s: got %v, want ErrDiverged, with ErrNoEffect %v", call, err, hasNoEffect)
		} else if !hasNoEffect && strings.Contains(err.Error(), "ask another") {
			t.Errorf("%s: the error advises a retry of a committed command: %v", call, err)
		}
	}
}

func (n *node) errOfRead() error {
	_, err := n.ReadIndex(n.c.t.Context())
	return err
}

func (n *node) errOfPropose() error {
	_, _, err := n.Propose(n.c.t.Context(), []byte("proposed"))
	return err
}

func TestDivergedFollowerRefuses(t *testing.T) {
	comparing(t, options{}, func(t *testing.T, c *cluster, settings map[*node]*digestSettings) {
		_, followers := c.split()
		wrong := followers[0]
		wrong.diverge(settings[wrong])
		wantDiverged(t, true, map[string]error{
			"Propose": wrong.errOfPropose(), "ReadIndex": wrong.errOfRead(),
			"WaitApplied": wrong.WaitApplied(t.Context(), 1), "Backup": wrong.Backup(t.Context(), io.Discard),
		})
		for _, f := range []raft.Future{wrong.Apply(nil, 0), wrong.Barrier(0), wrong.VerifyLeader()} {
			if err := f.Error(); err != raft.ErrNotLeader {
				t.Errorf("got %v, by which no service forwards", err)
			}
		}
		if got := wrong.compare(); len(got.Missing) > 0 {
			t.Errorf("a comparison through the diverged server gives %+v", got)
		}
	})
}

func TestDivergedSoleVoterServes(t *testing.T) {
	comparing(t, options{}, func(t *testing.T, c *cluster, settings map[*node]*digestSettings) {
		lead, followers := c.split()
		last := followers[0]
		last.diverge(settings[last])
		c.must(lead.DemoteVoter(followers[1].id, 0, 0))
		c.must(lead.DemoteVoter(lead.id, 0, 0))
		time.Sleep(time.Minute)
		if err := last.errOfPropose(); err != nil || last.Status().Diverged {
			t.Errorf("the only voter returns %v, and Diverged is %v", err, last.Status().Diverged)
		}
	})
}

func TestDivergedLeaderRefusesButServesOthers(t *testing.T) {
	comparing(t, options{}, func(t *testing.T, c *cluster, settings map[*node]*digestSettings) {
		lead, followers := c.split()
		c.dropHandOvers()
		var jobs atomic.Int32
		go lead.RunAsLeader(t.Context(), func(ctx context.Context, _ uint64) {
			jobs.Add(1)
			defer jobs.Add(-1)
			<-ctx.Done()
		})
		c.wait("the job to begin", func() bool { return jobs.Load() == 1 })
		lead.diverge(settings[lead])
		if synctest.Wait(); jobs.Load() != 0 || lead.State() != raft.Leader {
			t.Fatalf("%v runs %d jobs", lead, jobs.Load())
		}
		wantDiverged(t, true, map[string]error{
			"Apply": lead.Apply(nil, 0).Error(), "Barrier": lead.Barrier(0).Error(), "VerifyLeader": lead.VerifyLeader().Error(),
			"Propose": lead.errOfPropose(), "ReadIndex": lead.errOfRead(),
		})
		if err := errors.Join(followers[0].errOfPropose(), followers[0].errOfRead()); err != nil || lead.State() != raft.Leader {
			t.Errorf("through %v: %v", lead, err)
		}
		settings[lead].isWrong.Store(false)
		lead.compare()
		c.wait("the job to begin again", func() bool { return jobs.Load() == 1 })
	})
}

// The calls begin after the comparison's entry, and are under way when the verdict arrives.
func TestDivergedServerWithholdsAnswersInFlight(t *testing.T) {
	for _, isLeader := range []bool{false, true} {
		comparing(t, options{latency: 10 * time.Millisecond}, func(t *testing.T, c *cluster, settings map[*node]*digestSettings) {
			lead, followers := c.split()
			c.dropHandOvers()
			wrong := followers[0]
			if isLeader {
				wrong = lead
			}
			wrong.fsm.applyTime = time.Second
			settings[wrong].isWrong.Store(true)
			go lead.CompareStates(t.Context())
			synctest.Wait()
			command := lead.Apply([]byte("slow"), 0)
			barrier := lead.Barrier(0)
			proposed, read, verified := make(chan error, 1), make(chan error, 1), make(chan error, 1)
			go func() { proposed <- wrong.errOfPropose() }()
			for lead.CommitIndex() < lead.LastIndex() {
				time.Sleep(time.Millisecond)
			}
			c.wantMarked()
			go func() { read <- wrong.errOfRead() }()
			go func() { verified <- lead.VerifyLeader().Error() }()
			wantDiverged(t, false, map[string]error{"Propose": <-proposed})
			wantDiverged(t, true, map[string]error{"ReadIndex": <-read})
			if isLeader {
				wantDiverged(t, false, map[string]error{"Apply": command.Error()})
				wantDiverged(t, true, map[string]error{"Barrier": barrier.Error(), "VerifyLeader": <-verified})
			}
		})
	}
}

func TestVerdictEndsARunningBackup(t *testing.T) {
	comparing(t, options{}, func(t *testing.T, c *cluster, settings map[*node]*digestSettings) {
		lead, followers := c.split()
		wrong := followers[0]
		lead.apply(strings.Repeat("x", 16<<20)) // more than a backup reads ahead
		r, w := io.Pipe()
		go func() { w.CloseWithError(wrong.Backup(t.Context(), w)) }()
		if _, err := r.Read(make([]byte, 1)); err != nil {
			t.Fatal(err)
		}
		wrong.diverge(settings[wrong])
		_, err := io.Copy(io.Discard, r)
		wantDiverged(t, true, map[string]error{"Backup": err})
	})
}

func TestFirstCallAfterAStartAwaitsTheVerdict(t *testing.T) {
	comparing(t, options{}, func(t *testing.T, c *cluster, settings map[*node]*digestSettings) {
		_, followers := c.split()
		wrong := followers[0]
		wrong.diverge(settings[wrong])
		wantRefusalWithin := func(limit time.Duration) {
			t.Helper()
			wrong.restart()
			start := time.Now()
			wantDiverged(t, true, map[string]error{"ReadIndex": wrong.errOfRead()})
			if took := time.Since(start); took > limit {
				t.Errorf("the refusal has taken %v", took)
			}
		}
		wantRefusalWithin(10 * time.Second)
		c.isolate(wrong)
		wantRefusalWithin(time.Minute)
		c.heal()
		c.isolate(followers[1]) // the other two differ, and neither has a majority
		wantRefusalWithin(20 * time.Second)
		c.heal()
		settings[wrong].isWrong.Store(false)
		wrong.restart()
		if err := wrong.errOfRead(); err != nil {
			t.Errorf("after the repair: %v", err)
		}
	})
}

func TestDivergedServerTellsOfItsRemovalAndShutdown(t *testing.T) {
	for _, want := range []error{raft.ErrRemoved, raft.ErrRaftShutdown} {
		comparing(t, options{}, func(t *testing.T, c *cluster, settings map[*node]*digestSettings) {
			lead, followers := c.split()
			wrong := followers[0]
			wrong.diverge(settings[wrong])
			if want == raft.ErrRemoved {
				lead.RemoveServer(wrong.id, 0, 0)
			} else {
				wrong.Shutdown()
			}
			time.Sleep(time.Minute)
			errs := map[string]error{"ReadIndex": wrong.errOfRead(), "Propose": wrong.errOfPropose()}
			wantDiverged(t, true, errs)
			for call, err := range errs {
				if !errors.Is(err, want) {
					t.Errorf("%s: got %v, want %v", call, err, want)
				}
			}
		})
	}
}

func TestFirstCallAwaitsALongReplay(t *testing.T) {
	comparing(t, options{}, func(t *testing.T, c *cluster, settings map[*node]*digestSettings) {
		lead, followers := c.split()
		wrong := followers[0]
		lead.fill(90)
		wrong.diverge(settings[wrong])
		settings[wrong].isWrong.Store(false)
		wrong.user = func(j *journal) raft.FSM { j.applyTime = time.Second; return comparableJournal{j, settings[wrong]} }
		wrong.restart()
		if err := wrong.errOfRead(); err != nil {
			t.Errorf("after the repair: %v", err)
		}
	})
}

// An idle cluster would never compare again, and so never clear a server whose digest was wrong once.
func TestRefusedCallAsksForAComparison(t *testing.T) {
	comparing(t, options{}, func(t *testing.T, c *cluster, settings map[*node]*digestSettings) {
		_, followers := c.split()
		wrong := followers[0]
		wrong.conf.CompareInterval = time.Minute
		wrong.restart()
		wrong.diverge(settings[wrong])
		settings[wrong].isWrong.Store(false)
		for range 2 { // within the interval, and after it
			wantDiverged(t, true, map[string]error{"ReadIndex": wrong.errOfRead()})
			time.Sleep(time.Minute)
		}
		c.wantMarked()
	})
}

// dropHandOvers keeps a diverged leader in office.
func (c *cluster) dropHandOvers() {
	c.net.Intercept(func(m rafttest.Message) error {
		if isTimeoutNow(m.Request) {
			return errors.New("lost")
		}
		return nil
	})
}

// A service that exits on ErrDiverged is restarted again and again until it is repaired.
func TestFirstCallAfterManyStartsGetsItsVerdict(t *testing.T) {
	comparing(t, options{}, func(t *testing.T, c *cluster, settings map[*node]*digestSettings) {
		_, followers := c.split()
		wrong := followers[0]
		wrong.diverge(settings[wrong])
		for range 9 {
			wrong.restart()
			wantDiverged(t, true, map[string]error{"ReadIndex": wrong.errOfRead()})
		}
		settings[wrong].isWrong.Store(false)
		wrong.restart()
		if err := wrong.errOfRead(); err != nil {
			t.Errorf("after the repair: %v", err)
		}
	})
}
