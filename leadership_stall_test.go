package raft

import (
	"testing"
	"time"
)

// A leader that has stood still for longer than LeaderLeaseTimeout gives its followers time to answer
// again. If they don't, it steps down within that timeout.
func TestLeaderDoesNotBlameFollowersForItsStall(t *testing.T) {
	for _, isCutOff := range []bool{false, true} {
		w := newWorld(t, 1)
		w.timers = true
		w.delay = func(from, to ServerID) time.Duration { return 20 * time.Millisecond }
		w.bootstrap("n1", "n2", "n3")
		for _, id := range w.ids {
			must(t, w.nodes[id].start())
		}
		lead := w.awaitLeader()
		w.pass(time.Second)
		lease, term := lead.raft.conf().LeaderLeaseTimeout, lead.raft.hard.term
		lead.pause()
		w.pass(lease * 3 / 2)
		for id := range w.nodes {
			w.cut[link{lead.id, id}] = isCutOff
		}
		lead.resume()
		w.pass(lease + 20*time.Millisecond)
		if leads := lead.raft.state == Leader && lead.raft.hard.term == term; leads == isCutOff {
			t.Errorf("after its stall the leader (cut off: %v) is %v of term %d", isCutOff, lead.raft.state, lead.raft.hard.term)
		}
	}
}
