// Package verdict defines the JSON output of the program in the parent directory, which the safety
// suite's driver reads. A verdict is the result of one written history on one Raft library: the
// library was safe, or it violated a guarantee, hung, or failed in another way.
package verdict

import "time"

// A History describes one sequence of events with which a Raft library is tested.
type History struct {
	// ID begins with O for what operators do, or with W for a workload. A number follows, and a
	// letter if the history has variants, as in O13b.
	ID string

	Line string // a one-line description, for the table
}

// A Verdict is a library's result in a history.
type Verdict struct {
	Kind   Kind
	Detail string `json:",omitempty"` // what was seen

	// Wait is the longest time for which clients or the operator waited, if the time was virtual.
	Wait time.Duration `json:",omitempty"`
}

// Kind is how a history ended.
type Kind string

// The driver derives Panics and Killed from how the process ended. The program reports the other
// kinds.
const (
	Safe          Kind = "safe"
	Violated      Kind = "violated"
	Hangs         Kind = "hangs"
	Undecided     Kind = "undecided" // the history could not be set up
	Panics        Kind = "panics"
	Killed        Kind = "process killed"
	NeedsPerson   Kind = "needs a person"
	Stalls        Kind = "stalls"
	ChangesLeader Kind = "changes its leader"
)
