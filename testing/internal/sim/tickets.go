package sim

import (
	"fmt"

	"github.com/hashicorp/raft/internal/private"
)

// AllRefused is the value of Violation.Property if raftonce has refused every command.
const AllRefused = "raftonce has refused every command"

// Tickets notices a workload whose tickets raftonce refuses. No command takes effect then, so that
// any FSM would pass a simulation.
type Tickets struct{ commands, refused int }

// Watch calls apply, which must apply one command. A refusal in a parallel test may be taken for
// this command's, but Err is wrong only if that happens for every command.
func (t *Tickets) Watch(apply func()) {
	before := private.RefusedTickets.Load()
	apply()
	if t.commands++; private.RefusedTickets.Load() != before {
		t.refused++
	}
}

// Err returns an error if there were commands, and raftonce has refused them all.
func (t *Tickets) Err() error {
	if t.commands == 0 || t.refused < t.commands {
		return nil
	}
	return fmt.Errorf("none of %d commands has a valid ticket, so the FSM was not tested: get tickets from raftonce.TicketForTest", t.commands)
}
