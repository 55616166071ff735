package health_test

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/internal/testkit/healthlab"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftadmin"
)

// This file tests when conditions begin and end.

func TestNoConditionIsOlderThanItsProcess(t *testing.T) {
	withVoters(t, 3, func(t *testing.T, l *healthlab.Lab, leader *healthlab.Server) {
		for _, s := range l.Members {
			s.Stop()
		}
		began := time.Now()
		leader.Start()
		for range 3 {
			problems := leader.Node().Status().Problems
			if len(problems) == 0 || problems[0].Lasted.Duration != time.Since(began) {
				t.Errorf("%v after the start, the problems are %v", time.Since(began), problems)
			}
			time.Sleep(5 * time.Second)
		}
	})
}

// An idle disk stops counting as slow, and its next write decides whether it still is.
func TestSlowDiskIsForgotten(t *testing.T) {
	need.Slow(t)
	for _, layout := range []healthlab.Layout{{Servers: 3}, {Servers: 3, Hosts: true}} {
		synctest.Test(t, func(t *testing.T) {
			l := healthlab.New(layout)
			s := l.Others(l.Leader())[0]
			caseOf(health.DiskSlow).Cause(l, s)
			l.Run(healthlab.Lasting)
			var err error
			for _, next := range []time.Duration{250 * time.Millisecond, 0} {
				s.WriteTime.Store(int64(next))
				time.Sleep(7 * time.Minute)
				if v := l.Ask(); v.Health != raftadmin.Well {
					t.Errorf("an idle cluster gets the report:\n%s", v.Text)
				}
				err = errors.Join(err, l.Write(8, time.Second))
				time.Sleep(time.Second)
				if v := l.Ask(); strings.Contains(v.Text, "is slow") != (next > 0) {
					t.Errorf("a write of %v leads to the report:\n%s", next, v.Text)
				}
			}
			if err := errors.Join(err, l.Close()); err != nil {
				t.Error(err)
			}
		})
	}
}
