package clusterid

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

// The next step of a server without a log follows from the listed servers' responses in two rounds.
// In the table each letter is one server's response:
//
//	.  has no log
//	L  has a log, and follows the leader n9
//	l  has a log, and no leader
//	S  has a log, and is its own leader
//	F  is like L, and knows that the cluster was founded with the disks 1, 2 and 3
//	f  knows the same founders, and has no log
//	x  does not respond
//	w  has no log, and another disk than before
//	1  has the first server's ID
//	o  was started with another list of servers
//	p  was started without a list
//	r  is a read replica, and has no log
//	R  is a read replica, and like L
//	q  is a read replica, and like l
//
// The number 12 stands for server 2 after its disk was replaced.
func TestFoundingStep(t *testing.T) {
	list := []string{"a1", "a2", "a3", "a4"}
	introduce := func(letters string) (all []Introduction) {
		for i, letter := range letters {
			s := Introduction{ID: fmt.Sprint("n", i+1), Number: uint64(i + 1), List: listSum(list[:len(letters)])}
			switch letter {
			case 'L', 'F', 'R':
				s.HasLog, s.Leader = true, "n9"
			case 'l', 'q':
				s.HasLog = true
			case 'S':
				s.HasLog, s.Leader = true, s.ID // the server leads a cluster of its own
			case 'x':
				s = Introduction{Err: errors.New("a3: silence")}
			case 'o':
				s.List++
			case 'p':
				s.Number, s.List = 0, 0
			case 'w':
				s.Number += 10 // the server has a new disk
			case '1':
				s.ID = "n1"
			}
			if strings.ContainsRune("rRq", letter) {
				s.Number, s.List = 0, NonvoterList
			}
			if letter == 'F' || letter == 'f' {
				s.Founders = []uint64{1, 2, 3}
			}
			all = append(all, s)
		}
		return all
	}
	for _, tt := range []struct {
		self        int
		before, now string
		since       uint64
		want        string
	}{
		{1, "", "...", 0, "wait for all servers to confirm in a second round that they have no log"},
		{1, "...", "...", 0, "found"},
		{2, "...", "...", 0, "wait for a1, the first server on the join list, to found the cluster"},
		// a3 may have voted between the rounds.
		{1, "..w", "...", 0, "wait for all servers to confirm in a second round that they have no log"},
		{1, "..L", "...", 0, "wait for all servers to confirm in a second round that they have no log"},
		{1, "..x", "...", 0, "wait for all servers to confirm in a second round that they have no log"},
		{1, "..x", "..x", 0, "wait for an answer from a3: silence"},
		{1, "..o", "..o", 0, "wait for a3, which was started with another list of servers than this one"},
		{1, "..p", "..p", 0, "wait for a3, which was started without the list of servers"},
		{1, ".1.", ".1.", 0, "wait for another ID for one of a1 and a2, which both have the ID n1"},
		{1, "..L", "..L", 0, "ask a3"}, // a3 may have the data of a cluster
		{1, ".xL", ".xL", 0, "ask a3"},
		{4, "SLL.", "SLL.", 0, "ask a2"},
		{4, "LlL.", "LlL.", 0, "ask a1"},
		{3, "SL.", "SL.", 0, "wait for most of the servers that have a log to follow one leader"},
		{3, "ll.", "ll.", 0, "wait for most of the servers that have a log to follow one leader"},
		{2, "F.x", "F.x", 0, "enter 1 2 3"},
		{2, "x.F", "x.F", 0, "enter 1 2 3"}, // the founding server need not be up
		{12, "Fwx", "Fwx", 0, "ask a1"},     // a founder has lost its disk
		{2, "Ff.", "Ff.", 0, "wait for the leader"},
		{2, "LL.", "L..", 7, "wait for the leader"},
		// The server crashed while bootstrapping the cluster.
		{1, "f..", "f..", 0, "found"},
		// Same crash, but another server already has the log.
		{1, "ff.", "f.F", 0, "wait for the leader"},
		// A read replica never founds a cluster, even if it is first on the list.
		{1, "r", "r", 0, "wait for a listed server without JoinAsNonvoter"},
		{1, "rr", "rr", 0, "wait for a listed server without JoinAsNonvoter"},
		{1, "r..", "r..", 0, "wait for a listed server without JoinAsNonvoter"},
		{2, "r..", "r..", 0, "found"},
		{2, "rf.", "rf.", 0, "found"},
		{3, "r..", "r..", 0, "wait for a2, the first server"},
		{3, "LLr", "LLr", 0, "ask a1"},
		// Only the voters need the same list.
		{1, "..r", "..r", 0, "found"},
		{3, "oor", "oor", 0, "wait for a listed server without JoinAsNonvoter"},
		{1, ".or", ".or", 0, "wait for a2, which was started with another list"},
		// A read replica may have the last copy of the data.
		{2, "r..", "x..", 0, "wait for an answer from"},
		{1, "..x", "..r", 0, "wait for all servers to confirm in a second round"},
		{1, "..q", "..r", 0, "wait for all servers to confirm in a second round"},
		{1, "..q", "..q", 0, "wait for most of the servers that have a log"},
		{1, "..R", "..R", 0, "ask a3"},
	} {
		servers := list[:len(tt.now)]
		a := &Admission{Number: uint64(tt.self), Servers: servers, Since: tt.since}
		self := (tt.self - 1) % 10
		now := introduce(tt.now)
		a.Founders = now[self].Founders
		if got := a.NextStep(servers[self], introduce(tt.before), now, 0).String(); !strings.HasPrefix(got, tt.want) {
			t.Errorf("server %d with the responses %q and then %q: step %q, want %q", tt.self, tt.before, tt.now, got, tt.want)
		}
	}
}

// A former member stands aside only for a leader that is proven to be of its own cluster (R31).
func TestFormerMembers(t *testing.T) {
	const own, other = ID(10), ID(20)
	led := func(tag Tag, founders ...uint64) Introduction {
		return Introduction{HasLog: true, Leader: "n9", Tag: tag, Founders: founders}
	}
	removed := func(tag Tag, founders ...uint64) Introduction {
		return Introduction{HasLog: true, IsRemoved: true, Tag: tag, Founders: founders}
	}
	member, former, stranger := led(own.Binding()), removed(own.Binding()), led(other.Binding())
	type list = []Introduction
	for name, tt := range map[string]struct {
		now  list
		want string
	}{
		"a former member":                {list{former, member}, "ask a2"},
		"mostly former members":          {list{former, former, member}, "ask a3"},
		"only former members":            {list{former, former}, "wait"},
		"removed before the ID is final": {list{removed(own.Offer()), member}, "ask a2"},
		"the same founders and no ID":    {list{removed(Absent, 1), led(own.Binding(), 1)}, "ask a2"},
		"the same founders, another ID":  {list{removed(other.Binding(), 1), led(own.Binding(), 1)}, "wait"},
		"other founders":                 {list{removed(None, 1), led(None, 2)}, "wait"},
		"no proof of the same cluster":   {list{removed(None), led(None)}, "wait"},
		"a member without a leader":      {list{{HasLog: true, Tag: own.Binding()}, member}, "wait"},
		"a stranger":                     {list{former, stranger}, "wait"},
		"a stranger and a member":        {list{former, stranger, member}, "wait"},
		"a stranger and two members":     {list{former, stranger, member, member}, "ask a3"},
	} {
		a := &Admission{Number: 7, Servers: []string{"a1", "a2", "a3", "a4"}[:len(tt.now)]}
		if got := a.NextStep("self", nil, tt.now, 0).String(); !strings.HasPrefix(got, tt.want) {
			t.Errorf("%s: step %q, want %q", name, got, tt.want)
		}
	}
}

func (s FoundingStep) String() string {
	switch {
	case s.Found:
		return "found"
	case s.Enter != nil:
		return "enter " + strings.Trim(fmt.Sprint(s.Enter), "[]")
	case s.Ask != "":
		return "ask " + s.Ask
	default:
		return "wait for " + s.Wait
	}
}
