// Package finding defines the JSON that the program of histories prints for its driver.
package finding

// A Finding says whether one fact held with one library in one history.
type Finding struct {
	Part    string // the part that relies on the fact, such as LogStore or FSM
	Fact    string
	Holds   bool   // if false, Example is the first event that contradicts the fact
	Example string `json:",omitempty"`
}

// Works returns the name of the fact that a history ran to its end without an error.
func Works(history string) string { return "everything works: " + history }
