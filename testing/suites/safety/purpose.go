package main

import (
	"github.com/hashicorp/raft/testing/suites/safety/scenarios/verdict"
	"github.com/hashicorp/raft/testing/suites/safety/words"
)

// A difference is a verdict other than safe that this library gets on purpose.
type difference struct {
	kind   verdict.Kind
	reason string
}

func (d difference) String() string { return emphasised(d.kind) + " on purpose: " + d.reason }

// onPurpose lists the differences by the ID of their history. A history that is listed must end in
// exactly that way, so the list can't hide another fault or outlive its reason.
var onPurpose = map[string]difference{
	"O16":  {verdict.NeedsPerson, "a dispute: the server may have the last copy of committed commands, and only a person can give them up"},
	"O17":  {verdict.NeedsPerson, "a mistyped address must not destroy the commands of another cluster"},
	"O19b": {verdict.ChangesLeader, "each recovery draws its own term, so that servers which were recovered apart never pass for one history"},
	"W5d":  {verdict.ChangesLeader, "writes go on sooner under a leader whose disk works"},
	"W7c":  {verdict.Stalls, "the leader records the new address in an entry that the FSM does not see; hashicorp/raft loses the member instead"},
}

// excuses lists the differences on purpose in lines of words, and the histories in which Raft promises
// nothing. It must hide no fault that could be mended.
var excuses = []excuse{
	{
		symptoms: "lost-write stale-read two-leaders diverged no-writes left-behind voters-differ", circumstance: words.MajorityForgot,
		reason: "Raft promises nothing once a majority has forgotten a committed entry",
	},
}
