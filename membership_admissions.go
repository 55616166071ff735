package raft

import (
	"fmt"
	"strings"
)

// This file remembers when each member's new disk was admitted, so that its old disk does not pass
// for the member at another address (R33). The configurations can't show that for long: the member
// keeps its address, and a snapshot has only the latest of them.

// admissions has a line for each member that a leader has admitted again after it had been a voter.
// The line names the entry of the member's last such admission. The StableStore has these lines in
// the historyRecord, and a leader sends them with its snapshot.
type admissions string

const admissionFormat = "admitted %q %d@%d"

// parseAdmission reads one line.
func parseAdmission(line string) (id ServerID, e entryID, ok bool) {
	_, err := fmt.Sscanf(line, admissionFormat, &id, &e.index, &e.term)
	return id, e, err == nil
}

// last returns the entry of each server's last admission.
func (a admissions) last() map[ServerID]entryID {
	last := map[ServerID]entryID{}
	for line := range strings.Lines(string(a)) {
		if id, e, ok := parseAdmission(line); ok && e.atLeast(last[id]) {
			last[id] = e
		}
	}
	return last
}

// with adds an admission.
func (a admissions) with(id ServerID, e entryID) admissions {
	return a + admissions(fmt.Sprintf(admissionFormat+"\n", id, e.index, e.term))
}

// lastOf keeps only the last admission of each member of a configuration.
func (a admissions) lastOf(members Configuration) (kept admissions) {
	last := a.last()
	for _, s := range members.Servers {
		if e, ok := last[s.ID]; ok {
			kept = kept.with(s.ID, e)
		}
	}
	return kept
}

// admissionsBy returns the admissions of an entry that changes the configuration from old to next.
// Only an admission makes a voter Staging.
func admissionsBy(entry entryID, old, next Configuration) (a admissions) {
	for _, s := range next.Servers {
		if s.Suffrage == Staging && old.isVoter(s.ID) {
			a = a.with(s.ID, entry)
		}
	}
	return a
}

// recordAdmissions stores further admissions, and forgets those of servers that are no members.
func (g *historyGuard) recordAdmissions(more admissions, members Configuration) {
	m := g.persistent
	m.admissions = (m.admissions + more).lastOf(members)
	g.setPersistent(m)
}

func (n *node) lastAdmission(id ServerID) entryID {
	return n.historyGuard.persistent.admissions.last()[id]
}
