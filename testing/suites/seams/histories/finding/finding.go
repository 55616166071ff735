// Package finding is what a program of histories and the driver that starts it say to
// each other, as JSON on the program's standard output.
package finding

// A Finding is what a library made of one fact in one history.
type Finding struct {
	Part    string // whose view it is: LogStore, FSM, …
	Fact    string
	Holds   bool   // false: Example is the first event that contradicts the fact
	Example string `json:",omitempty"`
}

// Works is the fact that a history went as its story says, to its end.
func Works(history string) string { return "everything works: " + history }
