package raftstate

import (
	"context"
	"errors"
	"log/slog"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftadmin"
	"github.com/hashicorp/raft/raftgroups"
	"github.com/hashicorp/raft/raftnode"
	"github.com/hashicorp/raft/testing/rafttest"
)

var hostNames = []string{"a", "b", "c"}

// inGroups runs a test on three hosts, each of which has a replica of two groups.
func inGroups(t *testing.T, test func(*testing.T, *rafttest.StreamNetwork, []*raftgroups.Host, [2][]*Replica[board])) {
	rafttest.Synctest(t, func(t *testing.T) {
		var network rafttest.StreamNetwork
		var hosts []*raftgroups.Host
		var replicas [2][]*Replica[board]
		logger := slog.New(slog.DiscardHandler)
		for _, name := range hostNames {
			host, err := raftgroups.Open(raftgroups.Config{ID: name, Dir: t.TempDir(), Stream: network.Listen(name), Logger: logger})
			must(t, err)
			defer host.Close(context.Background())
			hosts = append(hosts, host)
			for g, group := range []string{"first", "second"} {
				r, err := boardMachine.Start(logger, func(fsm raft.FSM) (*raftnode.Node, error) { return host.Open(group, fsm, hostNames...) })
				must(t, err)
				replicas[g] = append(replicas[g], r)
			}
		}
		time.Sleep(time.Minute)
		test(t, &network, hosts, replicas)
	})
}

func TestFollowersOfAGroupLearnOfACommitAtOnce(t *testing.T) {
	inGroups(t, func(t *testing.T, _ *rafttest.StreamNetwork, _ []*raftgroups.Host, replicas [2][]*Replica[board]) {
		for _, caller := range replicas[0] {
			index, err := Call(t.Context(), caller, setRow{1, 1})
			must(t, err)
			time.Sleep(5 * time.Millisecond)
			for _, r := range replicas[0] {
				same(t, r.Node.AppliedIndex(), index)
			}
		}
	})
}

func TestWatchOfAGroupEndsWithoutALeader(t *testing.T) {
	inGroups(t, func(t *testing.T, network *rafttest.StreamNetwork, _ []*raftgroups.Host, replicas [2][]*Replica[board]) {
		for i, r := range replicas[0] {
			var cutAt time.Time
			var last error
			for _, last = range r.Watch(t.Context(), rowsOf, Range[int64]{}) {
				if last == nil {
					network.Isolate(hostNames[i])
					cutAt = time.Now()
				}
			}
			if took := time.Since(cutAt); !errors.Is(last, ErrCutOff) || took > 10*time.Second {
				t.Errorf("after %v the watch has ended with %v", took, last)
			}
			network.Reconnect(hostNames[i])
			time.Sleep(time.Minute)
		}
	})
}

func TestHostAddsUpTheMetricsOfItsGroups(t *testing.T) {
	inGroups(t, func(t *testing.T, _ *rafttest.StreamNetwork, hosts []*raftgroups.Host, replicas [2][]*Replica[board]) {
		expect := func(leases string) {
			t.Helper()
			w := httptest.NewRecorder()
			(&raftadmin.HostHandler{Host: hosts[0]}).ServeHTTP(w, httptest.NewRequest("GET", "/raft/metrics", nil))
			mentions(t, w.Body, `raft_state_leases{service="board"} `+leases+"\n", `raft_state_commands_total{service="board",command="hold",outcome="applied"} 2`+"\n")
		}
		for _, group := range replicas {
			_, err := Call(t.Context(), group[0], hold{Name: "a", For: time.Hour})
			must(t, err)
		}
		expect("2")
		must(t, replicas[1][0].Node.Shutdown(t.Context()))
		expect("1")
	})
}
