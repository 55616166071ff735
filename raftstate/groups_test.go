package raftstate

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http/httptest"
	"slices"
	"sync/atomic"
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
	inGroupsOver(t, func(s raft.StreamLayer) raft.StreamLayer { return s }, test)
}

func inGroupsOver(t *testing.T, wrap func(raft.StreamLayer) raft.StreamLayer, test func(*testing.T, *rafttest.StreamNetwork, []*raftgroups.Host, [2][]*Replica[board])) {
	rafttest.Synctest(t, func(t *testing.T) {
		var network rafttest.StreamNetwork
		var hosts []*raftgroups.Host
		var replicas [2][]*Replica[board]
		logger := slog.New(slog.DiscardHandler)
		for _, name := range hostNames {
			host, err := raftgroups.Open(raftgroups.Config{ID: name, Dir: t.TempDir(), Stream: wrap(network.Listen(name)), Logger: logger})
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

// narrowLink stalls a connection to the host that it names at the first large write, as a wrong MTU does.
type narrowLink struct {
	raft.StreamLayer
	host *atomic.Value
}

func (l narrowLink) Dial(to raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	conn, err := l.StreamLayer.Dial(to, timeout)
	if err != nil {
		return nil, err
	}
	return &narrowConn{Conn: conn, isNarrow: func() bool { return l.host.Load() == string(to) }}, nil
}

type narrowConn struct {
	net.Conn
	isNarrow  func() bool
	isStalled atomic.Bool
}

func (c *narrowConn) Write(p []byte) (int, error) {
	if len(p) > 1400 && c.isNarrow() || c.isStalled.Load() {
		c.isStalled.Store(true)
		return len(p), nil
	}
	return c.Conn.Write(p)
}

// The heartbeats share the stalled connection, so the follower seems to come and go.
func TestWatchOfAGroupEndsBehindANarrowLink(t *testing.T) {
	var host atomic.Value
	wrap := func(s raft.StreamLayer) raft.StreamLayer { return narrowLink{s, &host} }
	inGroupsOver(t, wrap, func(t *testing.T, _ *rafttest.StreamNetwork, _ []*raftgroups.Host, replicas [2][]*Replica[board]) {
		leader := slices.IndexFunc(replicas[0], func(r *Replica[board]) bool { return r.Node.State() == raft.Leader })
		follower := (leader + 1) % 3
		watch := func(begun func()) (last error) {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
			defer cancel()
			for _, last = range replicas[0][follower].Watch(ctx, rowsOf, Range[int64]{}) {
				if last == nil {
					begun()
				}
			}
			return last
		}
		_, err := Call(t.Context(), replicas[0][leader], setRow{1, 1})
		must(t, err)
		matches(t, watch(func() {
			host.Store(hostNames[follower])
			must(t, replicas[0][leader].Node.Apply(make([]byte, 5000), 0).Error())
		}), []error{ErrCutOff})
		host.Store("")
		time.Sleep(time.Minute)
		matches(t, watch(func() {}), []error{context.DeadlineExceeded})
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
