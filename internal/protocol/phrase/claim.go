package phrase

import "fmt"

// Claim describes a server that uses a member's ID at another address than the configured one.
type Claim struct{ ID, Configured, Other string }

// String returns the words with which every report of a refused claim begins.
func (c Claim) String() string {
	return fmt.Sprintf("the server at %s claims the ID of %s, whose configured address is %s,", c.Other, c.ID, c.Configured)
}

// One of these reasons follows a Claim and the word "but".
const (
	MemberAnswers       = "the member still answers there"
	MissedConfiguration = "has missed the configuration at index"
)
