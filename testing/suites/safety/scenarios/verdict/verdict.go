// Package verdict defines the JSON output of the scenarios program, which the driver in the safety directory reads.
package verdict

// A Scenario describes one sequence of events with which a Raft library is tested.
type Scenario struct {
	ID   string // the hazard's ID in README.md, such as S14, plus a letter if the hazard has several scenarios
	Line string // a one-line description, for the table
}

// A Verdict is a library's result in a scenario.
type Verdict struct {
	Kind   Kind
	Detail string `json:",omitempty"` // what was seen
}

// Kind is how a scenario ended.
type Kind string

// The scenario program reports the first four kinds. The driver derives the others from how
// the process ended.
const (
	Safe      Kind = "safe"
	Violated  Kind = "violated"
	Hangs     Kind = "hangs"
	Undecided Kind = "undecided" // the scenario could not be set up
	Panics    Kind = "panics"
	Killed    Kind = "process killed"
)
