package raft

import (
	"maps"
	"strings"
	"testing"
)

// An entry is new to the servers that get it before its commit, but not to one that catches up.
func TestAppendWatchTellsNewEntries(t *testing.T) {
	s := newStage(t)
	play := func(commands ...string) {
		for _, c := range commands {
			s.do(strings.Fields(c))
		}
	}
	play("cluster 3", "lead n1", "run")
	isNew := map[string]bool{}
	for _, id := range []string{"n1", "n2", "n3"} {
		note := func(entries []*Log, firstNew uint64) { isNew[id] = entries[0].Index >= firstNew }
		s.node(id).raft.appendWatch.note.Store(&note)
	}
	play("cut n3", "apply n1 a", "run", "heal", "wait 1s n1")
	if want := map[string]bool{"n1": true, "n2": true, "n3": false}; !maps.Equal(isNew, want) {
		t.Errorf("the entry is new to %v, want %v", isNew, want)
	}
}
