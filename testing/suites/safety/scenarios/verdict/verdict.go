// Package verdict defines the JSON output of the scenarios program, which the driver in the safety
// directory reads. A verdict is the result of one test on one Raft library: the library was safe,
// or it violated a guarantee, hung, or failed in another way.
package verdict

import "time"

// A Scenario describes one sequence of events with which a Raft library is tested.
type Scenario struct {
	// ID is the hazard's ID, such as S14, plus a letter if the hazard has several
	// scenarios.
	ID string

	Line string // a one-line description, for the table

	// IsHistory is true for an ordinary history, which is also run with the last release.
	IsHistory bool
}

// A Verdict is a library's result in a scenario.
type Verdict struct {
	Kind   Kind
	Detail string `json:",omitempty"` // what was seen

	// Wait is the longest time for which clients or the operator waited, if the time was virtual.
	Wait time.Duration `json:",omitempty"`
}

// Kind is how a scenario ended.
type Kind string

// The driver derives Panics and Killed from how the process ended. The scenario program reports the
// other kinds.
const (
	Safe      Kind = "safe"
	Violated  Kind = "violated"
	Hangs     Kind = "hangs"
	Undecided Kind = "undecided" // the scenario could not be set up
	Panics    Kind = "panics"
	Killed    Kind = "process killed"

	// Only histories end in these ways.
	NeedsPerson   Kind = "needs a person"
	Stalls        Kind = "stalls"
	ChangesLeader Kind = "changes its leader"
)
