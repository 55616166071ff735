package raftadmin

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/health"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/raftstate"
)

func TestJudgeOlderState(t *testing.T) {
	// states gives the servers' states these versions. A negative one is not reported. n2 leads.
	states := func(versions ...int) cluster {
		c := healthy(3).versioned(2)
		for i, v := range versions {
			if v >= 0 {
				c[i].status.StateVersion = new(uint64(v))
			}
		}
		return c
	}
	lags := func(s *raft.Status) { s.AppliedIndex -= 10 }
	replays := func(s *raft.Status) { list(s, health.Replaying) }
	restored := func(s *raft.Status) { s.AppliedIndex, s.CommitIndex, s.LastIndex = 1<<50, 1<<50, 1<<50 }
	for _, tt := range []struct {
		about   string
		cluster cluster
		isOlder bool
	}{
		{"all are older", states(1, 1, 1), true},
		{"the leader is busy", states(1, 1, 1).change(1, lags).change(2, lags).change(3, lags), true},
		{"the leader reports nothing", states(1, -1, -1), true},
		{"a follower has missed the restore", states(1, 1, 2).change(1, restored).change(2, restored), true},
		{"it has missed a later one", states(1, 1, 2).change(2, func(s *raft.Status) { s.SnapshotIndex = s.CommitIndex - 5 }).change(3, lags), true},
		{"all are current", states(2, 2, 2), false},
		{"nobody reports", states(), false},
		{"a follower is raising the version", states(2, 1, 1), false},
		{"a follower was asked before its call", states(1, 1, 1).change(1, func(s *raft.Status) { s.RequiredVersion = 1 }), false},
		{"a follower lags behind a leader that reports nothing", states(1, -1, -1).change(1, lags), false},
		{"all replay", states(0, 1, 0).change(1, replays).change(2, replays).change(3, replays), false},
		{"nobody leads", states(1, 1, 1).leaderless(), false},
	} {
		r := judge(tt.cluster, now)
		isAdvised := strings.Contains(strings.Join(r.Advice, " "), "call a command of version 2")
		if isAdvised != tt.isOlder || strings.Contains(r.Summary, "The state is at version 1") != tt.isOlder {
			t.Errorf("%s: %s %q", tt.about, r.Summary, r.Advice)
		}
	}
}

func TestJudgeStateBeforeItsActivation(t *testing.T) {
	upgraded := func() cluster {
		c := healthy(3).versioned(2)
		for _, a := range c {
			a.status.RequiredVersion, a.status.StateVersion = 1, new(uint64(1))
		}
		return c
	}
	if r := judge(upgraded(), now); r.Health != Well || !strings.Contains(r.Summary, "The state is at version 1, although all servers run version 2.") {
		t.Errorf("after a rollout the health is %v: %s", r.Health, r.Summary)
	}
	if r := judge(upgraded().change(3, func(s *raft.Status) { s.Version = 1 }), now); strings.Contains(r.Summary, "The state is") {
		t.Errorf("during a rollout: %s", r.Summary)
	}
}

type (
	versionedState struct{ Writes uint64 }
	oldWrite       struct{}
	newWrite       struct{}
	slowWrite      struct{}
)

const slowWriteTime = time.Second

func (slowWrite) Apply(*versionedState, *raftstate.Tx) (uint64, error) {
	time.Sleep(slowWriteTime)
	return 0, nil
}

func (oldWrite) Apply(s *versionedState, _ *raftstate.Tx) (uint64, error) {
	s.Writes++
	return s.Writes, nil
}
func (newWrite) Apply(s *versionedState, _ *raftstate.Tx) (uint64, error) {
	s.Writes++
	return s.Writes, nil
}

// startVersioned starts three servers of a service with the versions 0 and 1, or three hosts that run
// it as the group g.
func startVersioned(t *testing.T, network *virtualNetwork, areHosts bool) (replicas []*raftstate.Replica[versionedState]) {
	machine := raftstate.New[versionedState]("test", raftstate.Commands{"old": oldWrite{}}, raftstate.Commands{"new": newWrite{}, "slow": slowWrite{}}).BeginWith(nil)
	join, logger, allow := spell("n%c:7000", "123"), slog.New(slog.DiscardHandler), func(*http.Request) error { return nil }
	for _, id := range spell("n%c", "123") {
		r, err := machine.Start(logger, func(fsm raft.FSM) (*raftnode.Node, error) {
			if areHosts {
				host, err := raftgroups.Open(raftgroups.Config{ID: id, Dir: t.TempDir(), Stream: network.listen(id + ":7000"), Secret: rightSecret, Logger: logger,
					Tune: func(_ string, c *raft.Config) { c.Version = machine.Version() }})
				must(t, err)
				t.Cleanup(func() { must(t, host.Close(context.Background())) })
				t.Cleanup(network.serve(id, &HostHandler{Host: host, Authorize: allow}))
				return host.Open("g", fsm, join...)
			}
			config := raftnode.Config{ID: id, Dir: t.TempDir(), Advertise: id + ":7000", Join: join, Logger: logger, TLS: new(raft.TransportTLS), Raft: raft.DefaultConfig()}
			config.Raft.Version = machine.Version()
			must(t, config.TLS.SetSecret(rightSecret))
			network.connect(&config)
			node, err := raftnode.Open(config, fsm)
			must(t, err)
			t.Cleanup(func() { must(t, node.Shutdown(context.Background())) })
			t.Cleanup(network.serve(id, &Handler{Raft: node.Raft, Authorize: allow}))
			return node, nil
		})
		must(t, err)
		replicas = append(replicas, r)
	}
	return replicas
}

func TestRestoreOfABackupFromBeforeAVersion(t *testing.T) {
	for _, areHosts := range []bool{false, true} {
		for _, server := range []string{"n1:7000", "http://n1/"} {
			t.Run(fmt.Sprint("hosts=", areHosts, " url=", isURL(server)), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					dir, network := t.TempDir(), newVirtualNetwork(t)
					secret, older, current := filepath.Join(dir, "secret"), filepath.Join(dir, "older"), filepath.Join(dir, "current")
					must(t, os.WriteFile(secret, []byte(rightSecret), 0o600))
					replicas := startVersioned(t, network, areHosts)
					call := func(c raftstate.Command[versionedState, uint64]) {
						_, err := raftstate.Call(t.Context(), replicas[0], c)
						must(t, err)
						time.Sleep(time.Minute)
					}
					expect := func(isOlder bool, args ...string) {
						t.Helper()
						exit, output := network.raftctl(slices.Concat(args[:1], []string{"-tls", secret}, args[1:], []string{server})...)
						if exit != 0 || strings.Contains(output, "call a command of version 1") != isOlder || isOlder && strings.Contains(output, "All is well.") {
							t.Errorf("raftctl %v: exit status %d:\n%s", args, exit, output)
						}
					}
					call(oldWrite{})
					if exit, output := network.raftctl("status", "-tls", secret, server); exit != 0 || !strings.Contains(output, "Once you will not roll that version back") {
						t.Errorf("before the activation, the exit status is %d:\n%s", exit, output)
					}
					expect(false, "backup", older)
					call(newWrite{})
					expect(false, "backup", current)
					expect(false, "restore", "-yes", current)
					expect(true, "restore", "-yes", older)
					call(oldWrite{})
					expect(true, "status")
					if areHosts {
						expect(true, "status", "-group", "g")
						expect(true, "restore", "-yes", "-group", "g", filepath.Join(older, archiveName("g")))
					}
					call(newWrite{})
					expect(false, "status")
				})
			})
		}
	}
}

// The version is required some round trips before its first command is applied.
func TestStateIsNotOlderWhileAVersionIsActivated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		replicas := startVersioned(t, newVirtualNetwork(t), false)
		_, err := raftstate.Call(t.Context(), replicas[0], oldWrite{})
		must(t, err)
		time.Sleep(time.Minute)
		caller := replicas[slices.IndexFunc(replicas, func(r *raftstate.Replica[versionedState]) bool { return r.Node.State() == raft.Follower })]
		done := make(chan struct{})
		go func() {
			defer close(done)
			if _, err := raftstate.Call(t.Context(), caller, slowWrite{}); err != nil {
				t.Error(err)
			}
		}()
		for caller.Node.Status().RequiredVersion == 0 {
			time.Sleep(slowWriteTime / 10)
		}
		synctest.Wait() // The caller is in its second dry run.
		var answers []statusAnswer
		for _, r := range replicas {
			s := r.Node.Status()
			answers = append(answers, statusAnswer{address: s.Address, status: &s})
		}
		if r := judge(answers, time.Now()); r.Summary != "All is well." {
			t.Errorf("%s %q", r.Summary, r.Advice)
		}
		<-done
	})
}
