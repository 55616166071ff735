// Package finding defines the JSON that the program of histories prints for its driver.
package finding

// A Finding says whether a Raft library showed one expected behaviour (a fact) in one test history.
type Finding struct {
	Part    string // the component that relies on the behaviour, such as LogStore or FSM
	Fact    string
	Holds   bool   // if false, Example is the first event that contradicts the fact
	Example string `json:",omitempty"`
}

// Works returns the text of the Finding which says that the named history ran to its end without an error.
func Works(history string) string { return "everything works: " + history }
