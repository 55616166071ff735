package raftstate

import (
	"context"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/hashicorp/raft/raftadmin"
)

func (c *cluster[S]) metrics(i int) string {
	w := httptest.NewRecorder()
	(&raftadmin.Handler{Raft: c.at(i).Node.Raft}).ServeHTTP(w, httptest.NewRequest("GET", "/raft/metrics", nil))
	return w.Body.String()
}

func TestCommandsAreCountedOnceByTheirOutcome(t *testing.T) {
	runCluster(t, bankMachine, 3, func(t *testing.T, c *cluster[bank]) {
		leader := c.leader(0)
		follower := (leader + 1) % 3
		_, _ = Call(c.context(), c.at(follower), divide{})
		_, _ = Call(c.context(), c.at(follower), fail{"x"})
		mustCall(c, follower, add{1})
		mustCall(c, follower, plan{Name: "a", Add: add{1}})
		mustCall(c, follower, plan{Name: "b", Fail: fail{"x"}})
		time.Sleep(time.Second)
		count := func(command, outcome, n string) string {
			return `raft_state_commands_total{service="bank",command="` + command + `",outcome="` + outcome + `"} ` + n + "\n"
		}
		mentions(t, c.metrics(follower), count("divide", "refused", "1"), count("fail", "rejected", "1"), count("add", "applied", "1"), count("plan", "applied", "2"))
		mentions(t, c.metrics(leader), count("fail", "rejected", "1"), count("add", "applied", "1"), count("plan", "applied", "0"))

		c.restart(follower)
		c.read(follower)
		mentions(t, c.metrics(follower), count("add", "applied", "0"))

		mustCall(c, leader, add{1}) // The next call needs no read first.
		c.network.Isolate(c.address(leader))
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, _ = Call(ctx, c.at(leader), note{"lost"})
		mentions(t, c.metrics(leader), count("note", "unknown", "1"))
	})
}

func TestGaugesOfAService(t *testing.T) {
	m := New[board]("a \"board\"", Commands{"end": end{}, "drop": letGo{}}, Commands{"hold": hold{}})
	runCluster(t, m, 1, func(t *testing.T, c *cluster[board]) {
		gauge := func(name, n string) string { return "raft_state_" + name + `{service="a \"board\""} ` + n + "\n" }
		mentions(t, c.metrics(0), gauge("timers", "0"), gauge("leases", "0"), gauge("watchers", "0"), gauge("version", "0"))
		for _, h := range []hold{{"a", time.Hour, true}, {"b", time.Hour, true}, {"b", time.Hour, false}, {"c", time.Hour, false}, {"d", time.Second, false}} {
			_, err := CallOnce(c.context(), c.at(0), h.Name+time.Now().String(), time.Hour, h)
			must(t, err)
			time.Sleep(time.Second)
		}
		c.endOfWatch(0, rowsOf)
		time.Sleep(time.Second)
		mentions(t, c.metrics(0), gauge("timers", "1"), gauge("leases", "2"), gauge("watchers", "1"), gauge("version", "1"))

		must(t, c.at(0).Node.Snapshot().Error())
		c.restart(0)
		mentions(t, c.metrics(0), gauge("timers", "1"), gauge("leases", "2"), gauge("watchers", "0"))
	})
}
