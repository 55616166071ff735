package clusterid

import (
	"fmt"
	"strings"
	"testing"

	"github.com/hashicorp/raft/internal/testkit/need"
)

// This file model-checks the rules for cluster IDs, by exploring every sequence of events in a
// cluster of three voters. The model represents a log by the term of its last entry. Requests can
// be lost, repeated and delayed without limit. A server may crash after storing its cluster ID tag
// but before storing its entries. Servers can be upgraded, be downgraded, and get new disks.
// Membership changes are not modelled; the tests in package fuzzy cover them.

var elections = need.SizeFlag("model.elections", 1, 2, "the number of elections in each history of TestModel, at most 3")

const (
	voters       = 3
	maxElections = 4 // includes the final election, which cluster.fault runs
)

type server struct {
	term, lastTerm uint8 // lastTerm is 0 for the bootstrap entry
	tag            Tag
	isOld          bool // the server runs a version without cluster IDs

	// missedTerm is true if the server has entered a new term on a version without cluster IDs
	// since it stored its tag.
	missedTerm bool
}

type leader struct {
	Agreement
	server  int
	isAlive bool
	isOld   bool

	// sent is the tags of the leader's requests in flight: [0] has no ID, [1] offers an ID, [2]
	// makes the ID binding.
	sent [3]Tag

	acked   [voters]bool
	members [voters]Member
	isSaved bool // the leader's own cluster tag is durable
}

type cluster struct {
	servers         [voters]server
	leaders         [maxElections + 1]leader // by term
	term            uint8
	restarts, disks uint8 // how many more version changes and disk replacements are allowed
}

func drawFor(term uint8) func() ID { return func() ID { return ID(2 * (term + 1)) } }

func (s *server) setTerm(term uint8) {
	if term > s.term {
		s.term, s.missedTerm = term, s.missedTerm || s.isOld && s.tag.Bound() != 0
	}
}

func (l *leader) noteSent() {
	switch {
	case l.Tag.ID() == 0:
		l.sent[0] = l.Tag
	case l.Tag.Bound() == 0:
		l.sent[1] = l.Tag
	default:
		l.sent[2] = l.Tag
	}
}

// stop ends a server's leadership. The requests that it has sent may still be delivered.
func (c *cluster) stop(i int) {
	for term := range c.leaders {
		if l := &c.leaders[term]; l.isAlive && l.server == i {
			*l = leader{server: i, sent: l.sent, isOld: l.isOld}
		}
	}
}

func (c cluster) elect(i, voter int) cluster {
	c.term++
	for _, k := range []int{i, voter} {
		c.stop(k)
		c.servers[k].setTerm(c.term)
	}
	s, l := c.servers[i], &c.leaders[c.term]
	*l = leader{server: i, isAlive: true, isOld: s.isOld}
	if !s.isOld {
		l.Agreement = Begin(s.tag, s.lastTerm == 0, drawFor(c.term))
		l.noteSent()
	}
	return c
}

// These constants say how far a server gets in handling a request before it crashes or answers.
const (
	storesTag = iota
	storesEntries
	answers
)

// deliver hands server i a request from the leader of the given term. The model treats a leader's
// writes to its own disk as requests that the leader sends to itself.
func (c cluster) deliver(term uint8, sent Tag, i, reach int) (next cluster, ok bool) {
	s, l := &c.servers[i], &c.leaders[term]
	isOwn := l.server == i
	if s.term > term || isOwn && (!l.isAlive || sent != l.Tag || reach == storesEntries) || !s.isOld && s.tag.Refuses(sent, true) {
		return c, false
	}
	if !isOwn {
		c.stop(i)
	}
	s.setTerm(term)
	reply := Absent
	if !s.isOld {
		s.tag = s.tag.Follow(sent)
		reply = s.tag
	}
	if reach >= storesEntries {
		s.lastTerm = term
	}
	if reach == answers && l.isAlive {
		l.acked[i] = true
		if isOwn {
			l.isSaved = !l.isOld
		} else if !l.isOld {
			l.members[i].Hear(reply)
			l.Acknowledged(&l.members[i], sent, reply)
		}
	}
	return c, true
}

// advance moves the leader of the given term to the next step of agreeing on a cluster ID. The
// leader does not wait for members that have not answered.
func (c cluster) advance(term uint8) cluster {
	l := &c.leaders[term]
	var census Census
	acked := 0
	for i, m := range l.members {
		if l.acked[i] {
			acked++
		}
		if i == l.server {
			census.CountLeader(l.isSaved)
		} else {
			census.Count(l.Tag, m, true)
		}
	}
	census.IsCommitted = acked > voters/2
	before := l.Tag
	l.Advance(census, drawFor(term))
	l.isSaved = l.isSaved && l.Tag.ID() == before.ID()
	l.noteSent()
	return c
}

func (c cluster) restart(i int, isOld bool) cluster {
	c.stop(i)
	s := &c.servers[i]
	if s.isOld = isOld; !isOld {
		stored := Record{Tag: s.tag, Term: 1}
		if s.missedTerm {
			stored.Term = 0
		}
		s.tag, s.missedTerm = stored.AtStart(1, 1).Tag, false
	}
	return c
}

// eachMove calls visit with every state that can follow c, and the move that leads there.
func (c cluster) eachMove(visit func(next cluster, move string, args ...any)) {
	for i, s := range c.servers {
		for voter, v := range c.servers {
			isMirror := c.term == 0 && (i > 0 && c.servers[i-1] == s || voter > 0 && voter-1 != i && c.servers[voter-1] == v)
			if int(c.term) < elections() && voter != i && s.lastTerm >= v.lastTerm && !isMirror {
				visit(c.elect(i, voter), "%d is elected by %d", i, voter)
			}
		}
		if c.restarts > 0 {
			next := c.restart(i, !s.isOld)
			next.restarts--
			visit(next, "%d restarts, old: %v", i, !s.isOld)
		}
		if l := c.leaders[c.term]; c.disks > 0 && l.isAlive && l.server != i && l.acked[l.server] && l.acked[voters-i-l.server] {
			next := c
			next.stop(i)
			next.servers[i], next.disks = server{tag: None, isOld: s.isOld}, c.disks-1
			next, _ = next.deliver(c.term, l.Tag, i, answers)
			visit(next, "%d is refilled on a new disk", i)
		}
	}
	for term := uint8(1); term <= c.term; term++ {
		l := c.leaders[term]
		if l.isAlive && !l.isOld {
			visit(c.advance(term), "the leader of term %d decides", term)
		}
		for k, sent := range l.sent {
			if sent == Absent && !(l.isOld && k == 0) {
				continue
			}
			for i := range voters {
				for reach := storesTag; reach <= answers; reach++ {
					if next, ok := c.deliver(term, sent, i, reach); ok {
						visit(next, "%d gets tag %d of term %d, up to step %d", i, sent, term, reach)
					}
				}
			}
		}
	}
}

// key encodes a state of the model for comparison. It omits the leader of a term if every server is
// in a later term.
func (c *cluster) key() string {
	bit := func(b bool) byte {
		if b {
			return 1
		}
		return 0
	}
	b := append(make([]byte, 0, 128), c.term, c.restarts, c.disks)
	oldest := c.term
	for _, s := range c.servers {
		b, oldest = append(b, s.term, s.lastTerm, byte(s.tag), bit(s.isOld), bit(s.missedTerm)), min(oldest, s.term)
	}
	for _, l := range c.leaders[oldest : c.term+1] {
		b = append(b, byte(l.Tag), byte(l.held[0]), byte(l.held[1]), byte(l.server), bit(l.isAlive), bit(l.isOld), bit(l.isSaved),
			byte(l.sent[0]), byte(l.sent[1]), byte(l.sent[2]))
		for i, m := range l.members {
			b = append(b, byte(m.kept.ID()), bit(m.HasReported()), bit(m.isUntagged), bit(m.isDeaf), bit(l.acked[i]))
		}
	}
	return string(b)
}

// fault checks two properties of a state, and returns an error if either is violated. First, no
// member may reject the newest leader's cluster ID, even after an upgrade. Second, once all servers
// are upgraded and connected, they must all permanently adopt the same cluster ID.
func (c cluster) fault() error {
	best := 0
	for i := range voters {
		if c.restart(i, false).servers[i].tag.Refuses(c.leaders[c.term].Tag, true) {
			return fmt.Errorf("server %d rejects the cluster ID of the newest leader", i)
		}
	}
	for i := range voters {
		if c = c.restart(i, false); c.servers[i].lastTerm > c.servers[best].lastTerm {
			best = i
		}
	}
	c = c.elect(best, (best+1)%voters)
	for range 3 { // three rounds: ask for the members' IDs, offer an ID, make that ID binding
		for i := range voters {
			c, _ = c.deliver(c.term, c.leaders[c.term].Tag, i, answers)
		}
		c = c.advance(c.term)
	}
	if t := c.servers[0].tag; t.Bound() == 0 || c.servers[1].tag != t || c.servers[2].tag != t {
		return fmt.Errorf("a healthy cluster ends with the tags %d, %d and %d", t, c.servers[1].tag, c.servers[2].tag)
	}
	return nil
}

// explore visits every state that is reachable from c, depth first. It returns the first violation
// that it finds, and the steps that led to that violation.
func explore(c cluster, seen map[string]bool) (history []string, err error) {
	if err := c.fault(); err != nil {
		return nil, err
	}
	c.eachMove(func(next cluster, move string, args ...any) {
		if key := next.key(); err == nil && !seen[key] {
			seen[key] = true
			if history, err = explore(next, seen); err != nil {
				history = append([]string{fmt.Sprintf(move, args...)}, history...)
			}
		}
	})
	return history, err
}

func TestModel(t *testing.T) {
	for _, tt := range []struct {
		name            string
		tag             Tag // the tag of all servers at the start
		old             int // the number of servers that start with an older version
		restarts, disks uint8
	}{
		{name: "a new cluster", tag: None},
		{name: "new disks", tag: None, disks: 2},
		{name: "an upgrade", tag: None, old: 3, restarts: 3},
		{name: "a downgrade and an upgrade", tag: None, restarts: 2},
		{name: "one old server and a new disk", tag: None, old: 1, restarts: 1, disks: 1},
		{name: "new disks after a downgrade", tag: ID(2).Binding(), old: 3, restarts: 2, disks: 2},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := cluster{restarts: tt.restarts, disks: tt.disks}
			for i := range c.servers {
				c.servers[i] = server{tag: tt.tag, isOld: i < tt.old}
			}
			seen := map[string]bool{}
			if history, err := explore(c, seen); err != nil {
				t.Fatalf("%v, after:\n%s", err, strings.Join(history, "\n"))
			}
			t.Logf("%d states", len(seen))
		})
	}
}
