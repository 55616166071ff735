package raftstate

import (
	"errors"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/metrics"
	"github.com/hashicorp/raft/internal/private"
)

// This file feeds the metrics that the admin handlers serve. A call counts on its caller's server
// and goroutine, and a timer's command on the leader that fires it. So the state machine does no
// counting, and a replay counts nothing again.

// commandTotals has the counters of each of a service's commands.
type commandTotals map[*commandType]*metrics.CommandTotals

func (c *catalog) newTotals(node *raft.Raft) commandTotals {
	all := commandTotals{}
	for name, command := range c.commandsByName {
		all[command] = private.NodeOf(node).Totals().Command(c.service, name)
	}
	return all
}

// count counts a command by the error that its caller gets.
func (all commandTotals) count(command *commandType, err error) {
	switch t := all[command]; {
	case err == nil:
		t.Applied.Incr()
	case errors.Is(err, ErrRejected):
		t.Rejected.Incr()
	case errors.Is(err, raft.ErrNoEffect):
		t.Refused.Incr()
	default:
		t.Unknown.Incr()
	}
}

// countFired counts the command of a timer by the response to its entry, if that has run it.
func (all commandTotals) countFired(command *commandType, response any) {
	if result, ok := response.(*outcome); ok && result.Rejected {
		all[command].Rejected.Incr()
	} else if ok {
		all[command].Applied.Incr()
	}
}

// A service is what a Replica tells its node.
type service[S any] struct{ *Replica[S] }

// StateVersion returns the value of raft.Status.StateVersion. A call requires its version before it
// proposes its command, and only the calling server knows that the state is about to follow.
func (s service[S]) StateVersion() uint64 {
	if s.raisingCalls.Load() > 0 {
		return s.fsm.machine.newestVersion
	}
	v := s.fsm.published.Load()
	if first := s.fsm.machine.firstCommand(); first != nil && v.isNew() {
		return first.version // No command will run below it.
	}
	return v.Version
}

func (s service[S]) Gauges() private.ServiceGauges {
	timers, leases := s.fsm.schedule.numPending()
	return private.ServiceGauges{
		Service: s.fsm.machine.service, Version: s.fsm.published.Load().Version,
		Timers: timers, Leases: leases, Watchers: s.feeds.numWatchers(),
	}
}
