package main

import (
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// In the histories of this file, a service submits commands without awaiting their futures. Its
// next call must not overtake them.

// burst passes 20 commands to ApplyLog and returns them. It awaits no future.
func (v *service) burst() (commands []string) {
	for range 20 {
		time.Sleep(5 * time.Microsecond) // keeps the leader from taking all in one batch
		command := v.story.nextCommand()
		v.ApplyLog(raft.Log{Data: []byte(command), Extensions: []byte(extension)}, 0)
		commands = append(commands, command)
	}
	return commands
}

// expectAfter records whether the FSM has the wanted number of a burst's commands after a call.
func (v *service) expectAfter(call string, burst []string, want int) {
	found := 0
	for _, command := range v.machine.commands() {
		if slices.Contains(burst, command) {
			found++
		}
	}
	v.client.called("commands after "+call, 0, "").returns(differs(want, found))
}

// keepsOrder returns a check of what expectAfter has recorded about a call.
func keepsOrder(call string) func(*record, see) {
	return succeeds("service", "commands after "+call)
}

func restoreAfterBurst(s *story) {
	all := s.warmCluster()
	l := all[0]
	state := l.backup()
	burst := l.burst()
	s.must("Restore", l.restore(state))
	s.write(1, all...)
	s.agree(all...)
	l.expectAfter("Restore", burst, 0)
}

func transferAfterBurst(s *story) {
	all := s.warmCluster()
	l, rest := all[0], all[1:]
	burst := l.burst()
	s.must("LeadershipTransfer", l.ask("LeadershipTransfer", "", l.LeadershipTransfer))
	s.write(1, rest...)
	s.agree(all...)
	rest[0].expectAfter("LeadershipTransfer", burst, len(burst))
}

// leaveAfterBurst returns a history in which the leader gives up its vote by the given call.
func leaveAfterBurst(call string) func(*story) {
	return func(s *story) {
		all := s.warmCluster()
		l, rest := all[0], all[1:]
		burst := l.burst()
		l.member(call, l)
		s.write(1, rest...)
		s.agree(rest...)
		rest[0].expectAfter(call, burst, len(burst))
	}
}

func barrierAfterBurst(s *story) {
	all := s.warmCluster()
	l := all[0]
	burst := l.burst()
	s.must("Barrier", l.ask("Barrier", "", func() raft.Future { return l.Barrier(0) }))
	l.expectAfter("Barrier", burst, len(burst))
	s.agree(all...)
}
