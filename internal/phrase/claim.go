package phrase

import (
	"fmt"
	"regexp"
)

// Claim describes a server that uses a member's ID at another address than the configured one.
type Claim struct{ ID, Configured, Other string }

// String returns the words with which every report of a refused claim begins.
func (c Claim) String() string {
	return fmt.Sprintf("the server at %s claims the ID of %s, whose configured address is %s,", c.Other, c.ID, c.Configured)
}

// Caution returns the sentences with which the advice on a claim begins. If a removal succeeds and
// the addition fails, the cluster is left with one voter less.
func (c Claim) Caution() string {
	return fmt.Sprintf("A server with the ID %s was last seen at %s. Check that it is still there before you remove anything, "+
		"and keep it running between a removal and the addition. ", c.ID, c.Other)
}

var claimPattern = regexp.MustCompile(Claim{ID: "(.+?)", Configured: "(.+?)", Other: "(.+?)"}.String() + " but ")

// ReadClaim returns the claim in the report of a refusal, and whether the text has one.
func ReadClaim(text string) (Claim, bool) {
	if m := claimPattern.FindStringSubmatch(text); m != nil {
		return Claim{Other: m[1], ID: m[2], Configured: m[3]}, true
	}
	return Claim{}, false
}

// NotAsked is the reason to refuse a claim whose server has not asked the cluster for its move.
const NotAsked = "it has not asked for that address through a join list, so it may be a copy"

// MovesGuide is the part of the manual for a member that is not at its listed address.
const MovesGuide = "docs/guides/members.md#a-move-is-refused"
