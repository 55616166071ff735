// Package inside gives package statetest the parts of a raftstate.Machine that services do not see.
package inside

import "github.com/hashicorp/raft"

// Of returns the inside of a *raftstate.Machine. Package raftstate sets it.
var Of func(machine any) Machine

// A Machine is the definition of a service.
type Machine interface {
	// NewFSM returns an empty state machine that logs nothing, and fires no timers by itself.
	NewFSM() FSM

	// Commands describes the commands, by name.
	Commands() map[string]Command

	// Fields lists the stored paths and kinds in the state and in the results.
	Fields() []string
}

// A Command describes a command.
type Command struct {
	Version uint64
	Fields  []string // The stored paths and kinds in the input.
}

// An FSM is the state machine of one server.
type FSM interface {
	raft.ComparableFSM

	// State returns a copy of the service's state.
	State() any

	// Call returns the name of a command, and the entry for its call with the number seq. It fails
	// if the service lacks the command.
	Call(command any, seq uint64) (name string, entry []byte, err error)

	// Timer returns the name of the command of a pending timer, and the entry that fires the timer.
	// Any choice that is not negative selects a timer. The entry is nil if no timer is pending.
	Timer(choice int) (name string, entry []byte)

	// Try runs the command of an entry on a copy of the state. It returns the command's own error
	// if that wraps no declared rejection, and nil otherwise.
	Try(entry []byte) (undeclared error)

	// FieldsInUse returns those of the Machine's Fields that are not zero somewhere in the state,
	// or in an Outcome's Result of the named command.
	FieldsInUse(command, result string) (map[string]bool, error)

	// Outcome describes a response of Apply.
	Outcome(response any) Outcome
}

// An Outcome is what the caller of a command can rely on.
type Outcome struct {
	// Result is the encoded result. It is empty unless a command has succeeded.
	Result string `json:",omitempty"`

	Rejections []string `json:",omitempty"` // The names that the command's error matches.
}
