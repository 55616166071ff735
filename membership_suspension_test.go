package raft

import (
	"testing"
	"time"
)

func TestLogLossRules(t *testing.T) {
	checkRules(t, func(*stepInputs) phrases {
		var s logLoss
		return phrases{
			"match _":           s.hearMatch,
			"had _ and shows _": s.hearLastIndex,
			"lost":              func() bool { return s.hasLostLog },
		}
	}, []rule{
		{"a log that ends at the acknowledged index is complete", "had 9 and shows 9 = false; lost = false"},
		{"a loss is reported once", "had 9 and shows 0 = true; had 9 and shows 0 = false; lost = true"},
		{"a loss ends with the highest index ever acknowledged", "match 9; had 9 and shows 0; match 8; lost = true; match 9; lost = false"},
	})
}

// Voter b has lost its log. Round 2 is the first after the loss.
func TestSuspensionRules(t *testing.T) {
	checkRules(t, func(in *stepInputs) phrases {
		m, common := newTestMembers(in)
		return common.and(phrases{
			"suspend _":      func(id ServerID) bool { return m.suspend(m.peer(id), 2) },
			"may end":        func() bool { return m.mayEndSuspension(m.peer("b")) },
			"needs an entry": func() bool { return m.suspensionNeedsEntry(m.peer("b")) },
			"contact":        func() time.Time { m.extendContactOfSuspended(m.peer("b")); return m.peer("b").contact.at },
		})
	}, []rule{
		{"a suspension needs recent answers from a majority of the others",
			"hear b; suspend b = false; hear c; wait 1s; suspend b = false; hear c; suspend b = true"},
		{"a suspended voter does not count toward that majority", "hear b,c; suspend c = true; suspend b = false"},
		{"it ends once all other voters answer a new heartbeat",
			"members a,b,c,d,e-; hear c,d; suspend b; hear c in round 2; may end = false; hear d in round 2; may end = true"},
		{"it ends once a majority of the others stores a new entry",
			`members a,b,c,d; hear c,d; suspend b; c stores 10; may end = false; append;
			c stores 11; may end = false; d stores 11; may end = true`},
		{"it ends if the server is no longer a voter", "hear c; suspend b; change to a,b-,c; may end = true"},
		{"heartbeats of a majority suffice after five seconds",
			`members a,b,c,d; hear c; suspend b; wait 4s; hear c in round 2; may end = false;
			wait 1s; may end = false; hear c in round 2; may end = true`},
		{"they suffice at once if that majority takes no entries",
			`members a,b,c,d; hear c; suspend b; wait 1s; hear c; c has condition no_entries;
			may end = false; hear c in round 2; may end = true`},
		{"one entry is needed if a majority has answered and a voter is silent",
			`members a,b,c,d; hear c,d; suspend b; hear c in round 2; needs an entry = false;
			wait 250ms; needs an entry = true; append; needs an entry = false`},
		{"a voter that was already overdue is silent at once",
			"members a,b,c,d; wait 1s; hear c; suspend b; hear c in round 2; needs an entry = true"},
		{"no entry is needed before a majority has answered", "members a,b,c,d; hear c,d; suspend b; wait 1s; needs an entry = false"},
		{"a suspended voter is in contact whenever a majority of the others is",
			"hear c; suspend b; wait 1m; hear c; wait 100ms; contact = -100ms"},
	})
}
