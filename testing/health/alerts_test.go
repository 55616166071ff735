package health_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/protocol/health"
	"github.com/hashicorp/raft/internal/testkit/healthlab"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/testkit/race"
)

// This file holds the rules of deploy/raft-rules.yml against the metrics of a Lab.

var alertLayouts = map[string]healthlab.Layout{"servers": {Servers: 3}, "hosts": {Servers: 3, Hosts: true}}

// recording has the value of each series at each scrape.
type recording struct {
	interval time.Duration
	scrapes  []map[string]string
}

// record scrapes a new Lab while events runs.
func record(t *testing.T, layout healthlab.Layout, interval time.Duration, events func(*healthlab.Lab)) recording {
	r := recording{interval: interval}
	race.Synctest(t, func(t *testing.T) {
		l := healthlab.New(layout)
		over := make(chan struct{})
		go func() {
			defer close(over)
			events(l)
		}()
		for tick := time.Tick(interval); ; {
			select {
			case <-tick:
				r.scrapes = append(r.scrapes, l.Scrape())
			case <-over:
				if err := l.Close(); err != nil {
					t.Log(err)
				}
				return
			}
		}
	})
	return r
}

// everyMinute returns what a Prometheus would have recorded that scrapes ten seconds into each
// minute.
func (r recording) everyMinute() recording {
	sparse := recording{interval: time.Minute}
	for scrapes := range slices.Chunk(r.scrapes[10*time.Second/r.interval-1:], int(time.Minute/r.interval)) {
		sparse.scrapes = append(sparse.scrapes, scrapes[0])
	}
	return sparse
}

// expect fails unless an alert with the given labels has fired during the recording, or none has.
func (r recording) expect(t *testing.T, labels string, fires bool) {
	t.Helper()
	rules, err := filepath.Abs("../../deploy/raft-rules.yml")
	if err != nil {
		t.Fatal(err)
	}
	series := map[string][]string{}
	for i, scrape := range r.scrapes {
		for name, value := range scrape {
			if value == "0" && strings.HasPrefix(name, "raft_condition") {
				continue // saves promtool half of its work
			}
			if series[name] == nil {
				series[name] = slices.Repeat([]string{"stale"}, len(r.scrapes))
			}
			series[name][i] = value
		}
	}
	var text strings.Builder
	fmt.Fprintf(&text, "rule_files: [%q]\nevaluation_interval: %v\ntests:\n- interval: %[2]v\n  input_series:\n", rules, r.interval)
	for name, values := range series {
		fmt.Fprintf(&text, "  - {series: '%s', values: '%s'}\n", name, strings.Join(values, " "))
	}
	wrong := `count_over_time(ALERTS{alertstate="firing",` + labels + `}[1d])`
	if fires {
		wrong = "absent(" + wrong + ")"
	}
	fmt.Fprintf(&text, "  promql_expr_test: [{expr: '%s', eval_time: %v, exp_samples: []}]\n", wrong, time.Duration(len(r.scrapes)-1)*r.interval)
	file := filepath.Join(t.TempDir(), "test.yml")
	if err := os.WriteFile(file, []byte(text.String()), 0o600); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("promtool", "test", "rules", file).CombinedOutput(); err != nil {
		t.Errorf("scraped every %v: %v\n%s", r.interval, err, out)
	}
}

const stalled, staysDown = `alertname="RaftWritesStalled"`, `alertname="RaftServerStaysDown"`

// Whatever stops writes for good pages. Each fault hits all servers, and with -table also the leader
// or a follower while a third server is down.
func TestEveryOutagePages(t *testing.T) {
	need.Slow(t)
	need.Tools(t, "promtool")
	for _, c := range healthlab.Cases() {
		for _, cell := range cellsOf(c) {
			if cell.trial != "advice" || cell.layout.Servers != 3 {
				continue
			}
			if c.IsAnytime && cell.onLeader && !c.Condition.Allow(health.Serve|health.KeepUp) {
				cell.trial = "all"
				cell.checkPage(t, func(l *healthlab.Lab) {
					for _, s := range l.Members {
						c.Cause(l, s)
					}
				})
			}
			if cell.trial = "one down"; *wholeTable || c.Condition.Has(health.NoEntries|health.OtherCluster) && !cell.onLeader {
				cell.checkPage(t, func(l *healthlab.Lab) {
					followers, victim := l.Others(l.Leader()), l.Leader()
					if !cell.onLeader {
						victim = followers[0]
					}
					c.Cause(l, victim)
					followers[1].Stop()
				})
			}
		}
	}
}

func (c cell) checkPage(t *testing.T, cause func(*healthlab.Lab)) {
	t.Run(c.String(), func(t *testing.T) {
		var writes, failures int
		r := record(t, c.layout, 5*time.Second, func(l *healthlab.Lab) {
			cause(l)
			for end := time.Now().Add(140 * time.Second); time.Now().Before(end); time.Sleep(3 * time.Second) {
				if writes++; l.Write(8<<10, 3*time.Second) != nil {
					failures++
				}
			}
		})
		if failures == writes || failures == 0 {
			r.expect(t, stalled, failures > 0)
		}
	})
}

// An outage pages after two minutes, however its causes and leaders change, and routine work never
// does.
func TestPagesOfHistories(t *testing.T) {
	need.Slow(t)
	need.Tools(t, "promtool")
	for _, tt := range []struct {
		name   string
		pages  bool
		events func(*healthlab.Lab)
	}{
		{"the first group hangs", true, func(l *healthlab.Lab) {
			for _, s := range l.Members {
				s.HangFirstFSM()
			}
			l.Run(135 * time.Second)
		}},
		{"each new leader applies its no-op and hangs", true, func(l *healthlab.Lab) {
			for range 5 {
				leader := l.Leader()
				leader.HangFirstFSM()
				l.Run(25 * time.Second)
				leader.Restart()
				time.Sleep(3 * time.Second)
			}
		}},
		{"no leader, then full disks, then hung FSMs", true, changeCauses},
		{"one leader hangs", false, func(l *healthlab.Lab) {
			l.Leader().HangFirstFSM()
			l.Run(3 * time.Minute)
		}},
		{"a slow FSM", false, func(l *healthlab.Lab) {
			for _, s := range l.Members {
				s.ApplyTime.Store(int64(7 * time.Second))
			}
			l.Run(3 * time.Minute)
		}},
		{"slow commands of two groups overlap", false, func(l *healthlab.Lab) {
			for _, s := range l.Members {
				s.ApplyTime.Store(int64(12 * time.Second))
			}
			for range 16 {
				_ = l.Write(8, 6*time.Second) // the command outlasts the call
			}
		}},
		{"rolling restarts and failovers while idle", false, func(l *healthlab.Lab) {
			for i := range 15 {
				l.Members[i%l.Servers].Restart()
				time.Sleep(11 * time.Second)
			}
		}},
		{"a new member", false, func(l *healthlab.Lab) {
			s, removal, cut := l.Others(l.Leader())[0], caseOf(health.Removed), caseOf(health.NoLeader)
			removal.Cause(l, s)
			s.Wipe()
			cut.Cause(l, s)
			s.Start()
			l.Run(150 * time.Second)
			cut.Cure(l, s)
			l.Run(30 * time.Second)
		}},
	} {
		for name, layout := range alertLayouts {
			t.Run(tt.name+"/"+name, func(t *testing.T) {
				t.Parallel()
				labels := stalled
				if !tt.pages {
					labels = `severity="critical"`
				}
				r := record(t, layout, time.Second, tt.events)
				r.expect(t, labels, tt.pages)
				r.everyMinute().expect(t, labels, tt.pages)
			})
		}
	}
}

// Servers replay their logs for 45 seconds, exit at the same command, and are started again.
func TestCrashLoopPages(t *testing.T) {
	need.Slow(t)
	need.Tools(t, "promtool")
	loop := func(l *healthlab.Lab, servers []*healthlab.Server, times int) {
		for range 200 {
			_ = l.Write(8, time.Second) // only fills the log
		}
		for range times {
			for _, s := range servers {
				s.ApplyTime.Store(int64(time.Second))
				s.Stop()
			}
			time.Sleep(20 * time.Second)
			for _, s := range servers {
				s.Start()
			}
			time.Sleep(45 * time.Second)
		}
	}
	for name, layout := range alertLayouts {
		t.Run(name, func(t *testing.T) {
			record(t, layout, 2*time.Second, func(l *healthlab.Lab) { loop(l, l.Members, 3) }).expect(t, stalled, true)
		})
	}
	t.Run("one follower", func(t *testing.T) {
		record(t, alertLayouts["servers"], 15*time.Second, func(l *healthlab.Lab) {
			loop(l, l.Others(l.Leader())[:1], 17)
		}).expect(t, staysDown, true)
	})
}

// Discovery has dropped n3, and a scrape of n2 fails every ten minutes.
func TestDroppedServerPages(t *testing.T) {
	need.Slow(t)
	need.Tools(t, "promtool")
	r := recording{interval: time.Minute}
	for minute := range 20 {
		r.scrapes = append(r.scrapes, map[string]string{
			`up{job="raft",instance="n1"}`:                                "1",
			`up{job="raft",instance="n2"}`:                                fmt.Sprint(min(1, 9-minute%10)),
			`raft_member_reachable{job="raft",instance="n1",member="n3"}`: "0",
		})
	}
	r.expect(t, staysDown, true)
}

func TestCutOffNonvotersDoNotPage(t *testing.T) {
	need.Slow(t)
	need.Tools(t, "promtool")
	record(t, healthlab.Layout{Servers: 6}, 15*time.Second, func(l *healthlab.Lab) {
		leader := l.Leader()
		replicas := l.Others(leader)[:3]
		for _, s := range replicas {
			if err := leader.Node().DemoteVoter(raft.ServerID(s.ID), 0, 0).Error(); err != nil {
				t.Error(err)
			}
		}
		l.Run(time.Second)
		for _, s := range replicas {
			caseOf(health.NoLeader).Cause(l, s)
		}
		l.Run(3 * time.Minute)
	}).expect(t, `severity="critical"`, false)
}

// changeCauses keeps writes from succeeding by three causes in turn, of which none lasts two minutes.
func changeCauses(l *healthlab.Lab) {
	cut, full := caseOf(health.NoLeader), caseOf(health.DiskFull)
	each := func(f func(*healthlab.Lab, *healthlab.Server)) {
		for _, s := range l.Members {
			f(l, s)
		}
	}
	each(cut.Cause)
	each(full.Cause)
	l.Run(45 * time.Second)
	each(cut.Cure)
	l.Run(45 * time.Second)
	each(caseOf(health.FSMHangs).Cause)
	each(full.Cure)
	l.Run(45 * time.Second)
}

// A stall ends after its cause, even if no command follows that would wake an idle group.
func TestStallEndsWithoutWrites(t *testing.T) {
	need.Slow(t)
	full := caseOf(health.DiskFull)
	for name, layout := range alertLayouts {
		for _, isLeaderFull := range []bool{true, false} {
			t.Run(fmt.Sprint(name, "/", isLeaderFull), func(t *testing.T) {
				r := record(t, layout, 25*time.Second, func(l *healthlab.Lab) {
					victims := l.Members
					if !isLeaderFull {
						victims = l.Others(l.Leader())
					}
					for _, s := range victims {
						full.Cause(l, s)
					}
					l.Run(30 * time.Second)
					for _, s := range victims {
						full.Cure(l, s)
					}
					time.Sleep(100 * time.Second)
				})
				for _, i := range []int{0, len(r.scrapes) - 1} {
					isStalled := false
					for name, value := range r.scrapes[i] {
						isStalled = isStalled || strings.Contains(name, "_stalled{") && value != "0"
					}
					if isStalled != (i == 0) {
						t.Errorf("in scrape %d a stall is reported: %t", i, isStalled)
					}
				}
			})
		}
	}
}
