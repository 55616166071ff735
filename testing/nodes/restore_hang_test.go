package nodes

import (
	"bytes"
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/testing/internal/gate"
)

// This file tests restores on a leader whose FSM hangs, or is only slow.

// patient makes a cluster cheap to run for many minutes.
func patient(c *raft.Config) {
	rarely(c)
	c.HeartbeatTimeout, c.ElectionTimeout, c.LeaderLeaseTimeout = 5*time.Second, 5*time.Second, 5*time.Second
}

// pausing is a journal that takes time for Snapshot, and for each byte that Restore reads.
type pausing struct {
	*journal
	snapshot, read time.Duration
	begin          gate.Gate // holds Restore before its first read
}

func (p *pausing) Snapshot() (raft.FSMSnapshot, error) {
	time.Sleep(p.snapshot)
	return p.journal.Snapshot()
}

func (p *pausing) Restore(source io.ReadCloser) error {
	p.begin.Pass(nil)
	var state bytes.Buffer
	for r := iotest.OneByteReader(source); ; time.Sleep(p.read) {
		if _, err := io.CopyN(&state, r, 1); err != nil {
			return p.journal.Restore(io.NopCloser(&state))
		}
	}
}

// withPausingLeader runs a test on a cluster whose state is "a" and "b". The backup lacks "b".
func withPausingLeader(t *testing.T, size int, test func(c *cluster, lead *node, fsm *pausing, backup io.Reader)) {
	fsms := map[*node]*pausing{}
	prepare := func(n *node) {
		n.user = func(j *journal) raft.FSM { fsms[n] = &pausing{journal: j}; return fsms[n] }
	}
	bubble(t, options{size: size, config: patient, prepare: prepare}, func(t *testing.T, c *cluster) {
		time.Sleep(time.Minute)
		lead, backup := c.leader(), new(bytes.Buffer)
		lead.apply("a")
		if err := lead.Backup(t.Context(), backup); err != nil {
			t.Fatal(err)
		}
		lead.apply("b")
		test(c, lead, fsms[lead], backup)
	})
}

func (n *node) hangInApply() {
	n.fsm.apply.Hold()
	n.Apply([]byte("c"), 0)
}

func TestRestoreGivesWayIfApplyHangs(t *testing.T) {
	for name, restore := range map[string]func(lead *node, backup io.Reader) error{
		"Restore":       func(lead *node, _ io.Reader) error { return lead.restoreTo("x") },
		"RestoreBackup": func(lead *node, backup io.Reader) error { return lead.RestoreBackup(context.Background(), backup) },
		"an endless upload": func(lead *node, _ io.Reader) error {
			u := newUpload(100)
			defer u.line.Close()
			return <-u.begin(lead)
		},
	} {
		for _, after := range []time.Duration{time.Second, 30 * time.Second} {
			t.Run(name+" after "+after.String(), func(t *testing.T) {
				withPausingLeader(t, 3, func(c *cluster, lead *node, _ *pausing, backup io.Reader) {
					lead.hangInApply()
					time.Sleep(after)
					restored := make(chan error, 1)
					go func() { restored <- restore(lead, backup) }()
					if time.Sleep(2 * time.Minute); lead.State() == raft.Leader {
						c.t.Fatal("the server still leads")
					}
					if err := <-restored; !errors.Is(err, raft.ErrNoEffect) || !strings.Contains(err.Error(), "FSM hangs") {
						c.t.Errorf("the restore returns %v", err)
					}
					c.leaderOf(c.others(lead)...).apply("d")
					lead.fsm.apply.Release()
					c.expect("a", "b", "c", "d")
				})
			})
		}
	}
}

func TestOperatorActsWhileARestoreWaitsForTheFSM(t *testing.T) {
	withPausingLeader(t, 3, func(c *cluster, lead *node, _ *pausing, _ io.Reader) {
		lead.hangInApply()
		time.Sleep(time.Second)
		go lead.restoreTo("x")
		time.Sleep(time.Second)
		if err := lead.RemoveServer(lead.id, 0, 0).Error(); err == nil || !strings.Contains(err.Error(), "being restored") {
			c.t.Errorf("RemoveServer returns %v", err)
		}
		c.must(lead.LeadershipTransfer())
		lead.fsm.apply.Release()
		c.expect("a", "b", "c")
	})
}

func TestRestoreGivesWayIfItsOwnCallHangs(t *testing.T) {
	need.Slow(t)
	for name, tt := range map[string]struct {
		hang  func(*pausing)
		lasts time.Duration
		want  error
	}{
		"Snapshot":                  {func(p *pausing) { p.snapshot = 14 * time.Minute }, 12 * time.Minute, raft.ErrNoEffect},
		"Restore before it reads":   {func(p *pausing) { p.begin.Hold() }, 12 * time.Minute, raft.ErrLeadershipLost},
		"Restore after it has read": {func(p *pausing) { p.restore.Hold() }, 62 * time.Minute, raft.ErrLeadershipLost},
	} {
		t.Run(name, func(t *testing.T) {
			withPausingLeader(t, 3, func(c *cluster, lead *node, fsm *pausing, backup io.Reader) {
				tt.hang(fsm)
				restored := make(chan error, 1)
				go func() { restored <- lead.RestoreBackup(context.Background(), backup) }()
				time.Sleep(tt.lasts)
				c.leaderOf(c.others(lead)...).apply("c")
				if err := <-restored; !errors.Is(err, tt.want) {
					c.t.Errorf("RestoreBackup returns %v", err)
				}
				fsm.begin.Release()
				fsm.restore.Release()
				time.Sleep(3 * time.Minute)
				c.expect("a", "b", "c")
			})
		})
	}
}

func TestSlowRestoreSucceeds(t *testing.T) {
	stall := func(d time.Duration) func(*node, *pausing) {
		return func(_ *node, p *pausing) { p.restore.Hold(); time.AfterFunc(d, p.restore.Release) }
	}
	for name, tt := range map[string]struct {
		size int
		slow func(*node, *pausing)
	}{
		"Apply": {3, func(lead *node, p *pausing) {
			lead.hangInApply()
			time.AfterFunc(45*time.Second, p.apply.Release)
		}},
		"Snapshot":            {3, func(_ *node, p *pausing) { p.snapshot = 5 * time.Minute }},
		"reading":             {3, func(_ *node, p *pausing) { p.read = 35 * time.Minute }},
		"after reading":       {3, stall(12 * time.Minute)},
		"without a successor": {2, func(_ *node, p *pausing) { p.begin.Hold(); time.AfterFunc(12*time.Minute, p.begin.Release) }},
	} {
		t.Run(name, func(t *testing.T) {
			if name == "reading" {
				need.Slow(t)
			}
			withPausingLeader(t, tt.size, func(c *cluster, lead *node, fsm *pausing, backup io.Reader) {
				tt.slow(lead, fsm)
				if err := lead.RestoreBackup(context.Background(), backup); err != nil {
					c.t.Fatal(err)
				}
				c.expect("a")
			})
		})
	}
}
