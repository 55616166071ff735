package health_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/internal/testkit/healthlab"
)

// This file tests the counters and histograms of the admin handlers.

// onServersAndHosts runs a test on three single servers, and again on three hosts.
func onServersAndHosts(t *testing.T, test func(t *testing.T, l *healthlab.Lab)) {
	for name, hosts := range map[string]bool{"servers": false, "hosts": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := healthlab.New(healthlab.Layout{Servers: 3, Hosts: hosts})
				defer func() {
					if err := l.Close(); err != nil {
						t.Error(err)
					}
				}()
				test(t, l)
			})
		})
	}
}

// growth scrapes the servers, and returns a function that says by how much a server's series has
// grown since then.
func growth(t *testing.T, l *healthlab.Lab) func(s *healthlab.Server, series string) float64 {
	before := l.Scrape()
	return func(s *healthlab.Server, series string) float64 {
		t.Helper()
		name, labels, _ := strings.Cut(strings.TrimSuffix(series, "}"), "{")
		key := fmt.Sprintf(`%s{job="raft",instance=%q,%s}`, name, s.ID, labels)
		from, err1 := strconv.ParseFloat(before[key], 64)
		to, err2 := strconv.ParseFloat(l.Scrape()[key], 64)
		if errors.Join(err1, err2) != nil {
			t.Fatalf("%s is missing", key)
		}
		return to - from
	}
}

// While clients call every server, the leader loses its network and is replaced.
func TestCountersAgreeWithTheCallersAcrossAFailover(t *testing.T) {
	onServersAndHosts(t, func(t *testing.T, l *healthlab.Lab) {
		var mu sync.Mutex
		seen := map[*healthlab.Server]map[string]float64{}
		note := func(s *healthlab.Server, err error) {
			outcome := "unknown"
			if err == nil {
				outcome = "applied"
			} else if errors.Is(err, raft.ErrNoEffect) {
				outcome = "refused"
			}
			mu.Lock()
			defer mu.Unlock()
			seen[s][outcome]++
		}
		grown, old := growth(t, l), l.Leader()
		for _, s := range l.Members {
			seen[s] = map[string]float64{}
		}
		var clients sync.WaitGroup
		end := time.Now().Add(20 * time.Second)
		for _, s := range l.Members {
			n := s.Node()
			propose := func() error {
				ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
				defer cancel()
				_, _, err := n.Propose(ctx, nil)
				return err
			}
			_ = n.Barrier(0).Error() // is no command
			for _, call := range []func() error{
				propose,
				func() error { return n.Apply(nil, 0).Error() },
				func() error { return n.ApplyLog(raft.Log{}, time.Second).Error() },
			} {
				clients.Go(func() {
					for ; time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
						note(s, call())
					}
				})
			}
		}
		time.Sleep(5 * time.Second)
		caseOf(health.NoLeader).Cause(l, old)
		clients.Wait()

		for _, s := range l.Members {
			counted := map[string]float64{}
			for _, outcome := range []string{"applied", "refused", "unknown"} {
				if n := grown(s, `raft_commands_total{outcome="`+outcome+`"}`); n > 0 {
					counted[outcome] = n
				}
			}
			if !maps.Equal(counted, seen[s]) {
				t.Errorf("%s has counted %v, but its callers have seen %v", s, counted, seen[s])
			}
		}
		if len(seen[old]) != 3 {
			t.Errorf("the former leader's callers have seen %v, want all three outcomes", seen[old])
		}
		for _, s := range l.Others(old) {
			if n := grown(s, "raft_leader_changes_total"); n != 1 && (!l.Hosts || n != 2) {
				t.Errorf("%s has seen %v new leaders, want one for each group that has lost its own", s, n)
			}
		}
	})
}

func TestLeaderThatIsBackInItsTermIsNoChange(t *testing.T) {
	withVoters(t, 3, func(t *testing.T, l *healthlab.Lab, leader *healthlab.Server) {
		grown, follower := growth(t, l), l.Others(leader)[0]
		cut := caseOf(health.NoLeader)
		cut.Cause(l, follower)
		l.Run(10 * time.Second)
		if _, id := follower.Node().LeaderWithID(); id != "" {
			t.Fatal("the follower still knows its leader")
		}
		cut.Cure(l, follower)
		if err := l.AwaitWell(); err != nil {
			t.Fatal(err)
		}
		if n := grown(follower, "raft_leader_changes_total"); n != 0 {
			t.Errorf("the follower has seen %v new leaders, want none", n)
		}
	})
}

func TestHistogramsShowSlowDisks(t *testing.T) {
	onServersAndHosts(t, func(t *testing.T, l *healthlab.Lab) {
		const commands = 10
		leader := l.Leader()
		for _, s := range l.Others(leader) {
			s.WriteTime.Store(int64(60 * time.Millisecond))
		}
		grown := growth(t, l)
		for range commands {
			if err := errors.Join(leader.Node().Apply(nil, 0).Error(), leader.Node().Barrier(0).Error()); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(time.Second)
		check := func(s *healthlab.Server, histogram string, wantFast, wantAll float64) {
			t.Helper()
			fast, all := grown(s, histogram+`_bucket{le="0.05"}`), grown(s, histogram+`_bucket{le="0.25"}`)
			if count := grown(s, histogram+"_count"); fast != wantFast || all != wantAll || count != wantAll {
				t.Errorf("%s of %s has %v samples, with %v up to 50 ms and %v up to 250 ms; want %v, with %v and all",
					histogram, s, count, fast, all, wantAll, wantFast)
			}
		}
		check(leader, "raft_disk_write_duration_seconds", 2*commands, 2*commands)
		check(leader, "raft_commit_duration_seconds", 0, commands)
		for _, s := range l.Others(leader) {
			check(s, "raft_disk_write_duration_seconds", 0, 2*commands)
			check(s, "raft_commit_duration_seconds", 0, 0)
		}
	})
}

func TestSnapshotsAreCounted(t *testing.T) {
	onServersAndHosts(t, func(t *testing.T, l *healthlab.Lab) {
		s, failing := l.Leader(), caseOf(health.SnapshotsFail)
		grown := growth(t, l)
		failing.Cause(l, s) // two attempts fail
		failing.Cure(l, s)  // one succeeds
		failed, taken := grown(s, "raft_snapshots_failed_total"), grown(s, "raft_snapshot_duration_seconds_count")
		if taken == 0 || failed != 2*taken {
			t.Errorf("%v snapshots have failed and %v were taken, want two and one for each group", failed, taken)
		}
	})
}

func TestOnlyARestartResetsTheTotals(t *testing.T) {
	onServersAndHosts(t, func(t *testing.T, l *healthlab.Lab) {
		const applied = `raft_commands_total{outcome="applied"}`
		s := l.Leader()
		grown := growth(t, l)
		if err := s.Node().Apply(nil, 0).Error(); err != nil {
			t.Fatal(err)
		}
		if l.Hosts {
			if err := s.Node().Shutdown(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(time.Minute)
		if n, moved := grown(s, applied), grown(s, "raft_start_time_seconds"); n != 1 || moved != 0 {
			t.Errorf("%v commands are counted, and the start has moved by %v s; want 1 and 0", n, moved)
		}
		s.Restart()
		if n, moved := grown(s, applied), grown(s, "raft_start_time_seconds"); n > 0 || moved < 60 {
			t.Errorf("after a restart, %v more commands are counted, and the start has moved by %v s; want none and a minute", n, moved)
		}
	})
}
