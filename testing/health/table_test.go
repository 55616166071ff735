// Package health_test checks that health reports and alerts agree with what really happens. It
// injects faults into clusters in virtual time, using package healthlab, and tries what the report
// of "raftctl status" (the verdict) then claims, for example that writes work or that a server can
// safely be restarted. A cell of its table is one cluster with one fault on the leader or on a
// follower.
//
// Other tests follow the manual's procedures for operators and check that they are safe at every
// moment, or have promtool evaluate the alerting rules of deploy/raft-rules.yml on recorded
// metrics. An outage must page the operator, and routine work must not.
package health_test

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/internal/testkit/healthlab"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftadmin"
)

var (
	wholeTable = flag.Bool("table", false, "run all cells of TestTable, and not only one for each condition")
	showLogs   = flag.Bool("nodelogs", false, "show the servers' logs")
)

// cell is one cluster of the table, with a condition on one server, and the claims that are tried.
type cell struct {
	healthlab.Case
	layout   healthlab.Layout
	onLeader bool
	trial    string
	distort  func(*healthlab.Verdict)
}

func (c cell) String() string {
	where, role := fmt.Sprint(c.layout.Servers, " servers"), "follower"
	if c.layout.Hosts {
		where = "hosts"
	}
	if c.onLeader {
		role = "leader"
	}
	return fmt.Sprintf("%s/%s/%s/%s", c.Condition, where, role, c.trial)
}

// cellsOf returns the row of the table for one condition. Each trial needs a cluster of its own.
func cellsOf(c healthlab.Case) (row []cell) {
	for _, trial := range []string{"advice", "restart", "removal", "wipe"} {
		for _, layout := range []healthlab.Layout{{Servers: 3}, {Servers: 3, Hosts: true}, {Servers: 5}} {
			if layout.TLS = c.NeedsTLS; layout.Hosts && !c.NeedsStore || !layout.Hosts && !c.NeedsHosts {
				row = append(row, cell{Case: c, layout: layout, trial: trial}, cell{Case: c, layout: layout, trial: trial, onLeader: true})
			}
		}
	}
	return row
}

// play runs a cell in virtual time, and returns what was wrong.
func (c cell) play(t *testing.T) (wrong error) {
	synctest.Test(t, func(t *testing.T) {
		if *showLogs {
			c.layout.Logger = slog.New(slog.NewTextHandler(t.Output(), nil))
		}
		l := healthlab.New(c.layout)
		defer func() { wrong = errors.Join(wrong, l.Close()) }()
		victim := l.Leader()
		if victim == nil {
			return
		}
		if !c.onLeader {
			victim = l.Others(victim)[0]
		}
		if c.Cause(l, victim); !c.IsBrief {
			l.Run(healthlab.Lasting)
		}
		l.Distort = c.distort
		v := l.Ask()
		wrong = errors.Join(c.checkReported(l, v), c.try(l, v, victim))
	})
	return wrong
}

// checkReported returns an error unless the condition is in a Status, and lowers the verdict as it
// should.
func (c cell) checkReported(l *healthlab.Lab, v healthlab.Verdict) error {
	// The groups of a host share its disk and its connections, so these faults show as others.
	const seenByHost = health.CannotForward | health.SlowNetwork | health.DiskFails | health.NoEntries | health.LostLog |
		health.NoMajority | health.LogUnreadable
	switch all := l.Conditions(); {
	case !strings.Contains(all, ":"+c.Condition.String()) && !(l.Hosts && c.Condition.Has(seenByHost)):
		return fmt.Errorf("no Status has the condition, only %q:\n%s", all, v.Text)
	case c.distort == nil && (v.Health == raftadmin.Well) != c.Condition.Has(health.Notices|health.Removed):
		return fmt.Errorf("the verdict is %q:\n%s", v.Health, v.Text)
	default:
		return nil
	}
}

func (c cell) try(l *healthlab.Lab, v healthlab.Verdict, victim *healthlab.Server) error {
	leader := l.Leader()
	healthy := l.Others(victim, leader)[0]
	if c.IsBrief && c.trial != "advice" {
		defer c.Cure(l, victim)
		return l.CheckRestart(v, map[string]*healthlab.Server{"restart": victim, "removal": healthy, "wipe": leader}[c.trial])
	}
	switch c.trial {
	case "advice":
		return cmp.Or(l.CheckWrites(v), l.CheckWell(v), l.CheckAdvice(v, c.Case, victim))
	case "restart":
		for _, s := range []*healthlab.Server{healthy, cmp.Or(leader, healthy), victim} {
			if err := l.CheckRestart(l.Ask(), s); err != nil {
				return err
			}
			l.Run(10 * time.Second)
		}
		return nil
	case "removal":
		return l.CheckRemoval(healthy)
	default:
		return l.CheckWipe(healthy)
	}
}

// TestTable puts a leader and a follower into each condition, in clusters of three and five and on
// hosts, and tries what the report then claims.
func TestTable(t *testing.T) {
	need.Slow(t)
	for i, c := range healthlab.Cases() {
		row := cellsOf(c)
		if !*wholeTable {
			row = row[i%4:][:1]
		}
		for _, c := range row {
			t.Run(c.String(), func(t *testing.T) {
				if err := c.play(t); err != nil {
					t.Error(err)
				}
			})
		}
	}
}

func TestEveryConditionHasARow(t *testing.T) {
	missing := health.All &^ health.Preferences
	for _, c := range healthlab.Cases() {
		missing &^= c.Condition
	}
	if missing != 0 {
		t.Errorf("healthlab.Cases lacks %v", missing)
	}
}

func caseOf(condition health.Conditions) healthlab.Case {
	for _, c := range healthlab.Cases() {
		if c.Condition == condition {
			return c
		}
	}
	panic("no case for " + condition.String())
}

// Each of the five checks notices a verdict that is made wrong on purpose.
func TestChecksFindPlantedFaults(t *testing.T) {
	need.Slow(t)
	useless := caseOf(health.Down)
	useless.Cure = func(*healthlab.Lab, *healthlab.Server) {}
	for _, tt := range []struct {
		healthlab.Case
		trial   string
		distort func(*healthlab.Verdict)
		want    string
	}{
		{caseOf(health.NoMajority), "advice", func(v *healthlab.Verdict) { v.Health = raftadmin.Degraded }, "no write was acknowledged"},
		{caseOf(health.StatesDiffer), "advice", func(v *healthlab.Verdict) { v.Health = raftadmin.Well }, "has the state"},
		{caseOf(health.Down), "restart", func(v *healthlab.Verdict) { v.Restart = map[string]bool{"n1": true, "n2": true, "n3": true} }, "writes stopped without"},
		{caseOf(health.Down), "advice", func(v *healthlab.Verdict) { clear(v.Restart) }, "may still not be restarted"},
		{useless, "advice", nil, "does not get well"},
	} {
		t.Run(tt.want, func(t *testing.T) {
			c := cell{Case: tt.Case, layout: healthlab.Layout{Servers: 3}, trial: tt.trial, distort: tt.distort}
			if err := c.play(t); err == nil || !strings.Contains(err.Error(), tt.want) {
				t.Errorf("the cell reports %v", err)
			}
		})
	}
}

// On hosts a lost packet also stops the heartbeats. If the majority needs that line, a new leader
// follows every second, and none of them commits.
func TestLeadersThatNeverCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := healthlab.New(healthlab.Layout{Servers: 3, Hosts: true})
		followers := l.Others(l.Leader())
		caseOf(health.Down).Cause(l, followers[0])
		caseOf(health.NoEntries).Cause(l, followers[1])
		l.Run(healthlab.Lasting)
		for range 40 {
			if v := l.Ask(); v.Health != raftadmin.Stopped {
				t.Errorf("the verdict is %q:\n%s", v.Health, v.Text)
				break
			}
			time.Sleep(130 * time.Millisecond)
		}
		if err := errors.Join(l.CheckWrites(l.Ask()), l.Close()); err != nil {
			t.Error(err)
		}
	})
}
