package raftgroups

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/phrase"
)

// haltingCounter is a counter FSM that returns raft.Halt for the command "halt".
type haltingCounter struct{ counter }

func (c *haltingCounter) Apply(l *raft.Log) any {
	if string(l.Data) == "halt" {
		return raft.Halt(errors.New("no database"))
	}
	return c.counter.Apply(l)
}

type comparedCounter struct{ counter }

func (c *comparedCounter) Digest() (string, func(context.Context) ([]byte, error)) {
	state := fmt.Append(nil, c.Load())
	return "count", func(context.Context) ([]byte, error) { return state, nil }
}

// reopen restarts a group on a host with another FSM.
func (c *cluster) reopen(id, group string, fsm raft.FSM) {
	c.Helper()
	must(c, c.hosts[id].Node(group).Shutdown(c.Context()))
	_, err := c.hosts[id].Open(group, fsm)
	must(c, err)
}

func TestStatusKeepsAHalt(t *testing.T) {
	virtual(t, func(c *cluster) {
		groups, host := c.found(3, abc...), c.hosts["c"]
		var want []Fault
		for _, group := range groups[:2] {
			c.reopen("c", group, new(haltingCounter))
			c.await("another leader", time.Minute, func() bool {
				leader := c.leader("a", group)
				if leader == "c" {
					host.Node(group).LeadershipTransfer()
				}
				return leader == "a" || leader == "b"
			})
			_, index, err := c.hosts["a"].Node(group).Propose(c.Context(), []byte("halt"))
			must(c, err)
			want = append(want, Fault{group, fmt.Sprintf("the FSM has halted at entry %d: %s", index, phrase.RedactionNotice)})
		}
		expect := func(when string, want []Fault) {
			c.Helper()
			if got := host.Status().Failed; !slices.Equal(got, want) {
				c.Fatalf("%s: %q have failed, want %q", when, got, want)
			}
		}
		c.await("both halts", time.Minute, func() bool { return host.Status().Running == 1 })
		expect("at once", want)
		time.Sleep(2 * housekeepingInterval)
		expect("after the nodes were freed", want)
		c.write("c", time.Minute, groups[2])

		must(c, c.open("c", groups[0]).Shutdown(c.Context()))
		time.Sleep(2 * housekeepingInterval)
		expect("after a new start and a shutdown", want[1:])
		must(c, host.Remove(groups[1]))
		if expect("after Remove", nil); len(host.faults) > 0 {
			c.Errorf("the host still keeps %v", host.faults)
		}
	})
}

func TestStatusNamesDivergedReplica(t *testing.T) {
	virtual(t, func(c *cluster) {
		c.config.Tune = func(_ string, conf *raft.Config) { conf.Version, conf.CompareInterval = 2, time.Minute }
		group, host, fsm := c.found(1, abc...)[0], c.hosts["c"], new(comparedCounter)
		c.reopen("a", group, new(comparedCounter))
		c.reopen("b", group, new(comparedCounter))
		c.reopen("c", group, fsm)
		must(c, host.Node(group).RequireVersion(c.Context(), 2))
		time.Sleep(time.Minute) // wait for the state comparisons that follow the restarts to finish
		fsm.Add(1)
		c.write("a", time.Minute, group)
		c.await("a verdict within the CompareInterval", 2*time.Minute, func() bool { return host.Status().Diverged != nil })
		want := []Fault{{group, fmt.Sprint("its state differs from the majority's at entry ", host.Node(group).Status().Comparison.Index)}}
		if got := host.Status().Diverged; !slices.Equal(got, want) || c.hosts["a"].Status().Diverged != nil {
			c.Fatalf("%q have diverged on c, want %q; on a: %q", got, want, c.hosts["a"].Status().Diverged)
		}
		must(c, host.Node(group).Shutdown(c.Context()))
		time.Sleep(2 * housekeepingInterval)
		if s := host.Status(); !slices.Equal(s.Diverged, want) || s.Failed != nil {
			c.Errorf("after a shutdown: %+v", s)
		}
	})
}
