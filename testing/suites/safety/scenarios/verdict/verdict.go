// Package verdict defines the JSON that the program of scenarios prints for its driver.
package verdict

// A Scenario is one history that a library under test is taken through.
type Scenario struct {
	ID   string // the hazard, with a letter if it has several scenarios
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
