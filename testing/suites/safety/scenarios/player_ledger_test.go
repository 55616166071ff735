package main

import (
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/suites/safety/words"
)

func TestLedgerNotesAForgottenTermThatIsLedTwice(t *testing.T) {
	for _, tt := range []struct {
		about           string
		forgotten, term uint64
		leader          raft.ServerID
		want            bool
	}{
		{"another leader of the forgotten term", 5, 5, "a", true},
		{"another leader of an earlier term", 6, 5, "a", true},
		{"the same leader", 5, 5, "b", false},
		{"the leader of the next term", 5, 6, "a", false},
		{"another leader of a term that nobody has forgotten", 4, 5, "a", false},
	} {
		l := newLedger(hclog.NewNullLogger())
		l.leads("b", 5)
		l.forgets(tt.forgotten)
		l.leads(tt.leader, tt.term)
		if got := l.result().Circumstances[words.ForgottenTermLedTwice]; got != tt.want {
			t.Errorf("%s: got %t", tt.about, got)
		}
	}
}
