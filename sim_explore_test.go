package raft

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"hash/maphash"
	"math"
	"os"
	"slices"
	"strings"
	"testing"
	"time"
	"unsafe"

	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/internal/testkit/race"
)

// bounds limit the cluster and the histories that a search explores.
type bounds struct {
	nodes int

	// spares is the number of servers, at the end of the list, that start empty and outside the
	// configuration.
	spares int

	terms   uint64 // the highest term in which an election may happen; a cluster begins in term 1
	writes  int    // number of client writes
	crashes int    // number of crashes, each followed by a restart

	// changes holds the membership changes, in the order in which they are requested; see
	// parseChanges.
	changes string

	preVote bool
	prompt  bool // disks finish each write before anything else happens
}

var (
	explored     bounds
	exploreLimit int
)

func init() {
	flag.IntVar(&explored.nodes, "explore.nodes", 3, "how many servers TestExplore has")
	flag.Uint64Var(&explored.terms, "explore.terms", 0, "the last term of an election; 0 for a few small searches")
	flag.IntVar(&explored.writes, "explore.writes", 0, "how many writes clients make")
	flag.IntVar(&explored.crashes, "explore.crashes", 0, "how many times a server crashes and starts again")
	flag.IntVar(&explored.spares, "explore.spares", 0, "how many of the servers start outside the configuration")
	flag.StringVar(&explored.changes, "explore.changes", "", "changes of the membership, each after its leader: 'n1 add n3, any remove n1'")
	flag.BoolVar(&explored.preVote, "explore.prevote", false, "candidates ask for pre-votes")
	flag.BoolVar(&explored.prompt, "explore.prompt", false, "disks finish each write before anything else happens")
	flag.IntVar(&exploreLimit, "explore.limit", 100_000_000, "give up after so many states; each takes up to 100 bytes")
}

// plannedChange is a membership change that a search requests.
type plannedChange struct {
	leader  ServerID // the server that gets the request while it is the leader, or "any"
	command string   // a key of membershipCommands
	server  ServerID
}

// parseChanges reads a list such as "n1 add n3, any remove n1".
func parseChanges(t testing.TB, list string) (plan []plannedChange) {
	for text := range strings.FieldsFuncSeq(list, func(r rune) bool { return r == ',' }) {
		var c plannedChange
		_, err := fmt.Sscan(text, &c.leader, &c.command, &c.server)
		if _, ok := membershipCommands[c.command]; err != nil || !ok {
			t.Fatalf("change %q: want a leader or any, then add, remove or demote, then a server", text)
		}
		plan = append(plan, c)
	}
	if len(plan) > maxChanges {
		t.Fatalf("%d changes: a search makes at most %d", len(plan), maxChanges)
	}
	return plan
}

// TestExplore is a model checker that takes a small cluster through every history within given
// bounds. Messages arrive in any order or never, and disk writes, elections, crashes and restarts
// happen at any time. The test fails if a history breaks a safety rule, or reaches a state from
// which no leader can be elected or a client can get no answer. It prints a shortest such history
// as a script for testdata/scripts.
//
// A node's step depends only on the node's state and on the event. So the real code runs each
// distinct step once, and the result is cached. A cluster's state is then just the numbers of its
// nodes' states and of the messages in flight, and the search consists of table lookups.
//
// Two nodes are in the same state if their memory and disks have the same contents (see walker). An
// audit verifies this by reaching states through other histories and checking that the nodes then
// behave alike.
func TestExplore(t *testing.T) {
	need.Slow(t)
	searches := []bounds{explored}
	if explored.terms == 0 {
		searches = []bounds{
			{nodes: 3, terms: 2},
			{nodes: 2, terms: 3, crashes: 1, changes: "any remove n2"},
			// In this search a sole voter commits a membership change by itself (R24), and the next
			// leader makes another membership change (R5, R8).
			{nodes: 3, spares: 2, terms: 3, crashes: 1, changes: "n1 add n2, n2 add n3", prompt: true},
		}
		switch {
		case race.Enabled:
			// A search runs on one goroutine, so the race detector has little to find.
			searches = searches[:1]
		case !testing.Short():
			searches[0] = bounds{nodes: 3, terms: 2, writes: 1, crashes: 1, prompt: true}
			searches = append(searches,
				bounds{nodes: 3, terms: 2, writes: 1, changes: "any remove n3", prompt: true},
				bounds{nodes: 3, spares: 1, terms: 3, changes: "n1 add n3, n2 remove n1", prompt: true})
		}
	}
	for _, b := range searches {
		t.Run(fmt.Sprintf("%+v", b), func(t *testing.T) {
			t.Parallel()
			x := newExplorer(t, b, "")
			start := time.Now()
			err := x.run()
			if err == nil {
				err = errors.Join(x.checkEnds(), x.checkPlanDone(), x.audit(1000))
			}
			found := 0
			for _, table := range x.tables {
				found += len(table.states)
			}
			t.Logf("%d states, %d steps of %d moves at most, in %v; by %d steps of nodes in %d states, %d of them audited",
				len(x.parents), len(x.graph)-len(x.parents), x.depth, time.Since(start).Round(time.Millisecond), x.carriedOut, found, x.audited)
			if err != nil {
				t.Error(err)
			}
		})
	}
}

// explorer.audit must fail if the comparison of node states ignores a field that matters, here the
// node's known leader.
func TestExploreAudit(t *testing.T) {
	x := newExplorer(t, bounds{nodes: 3, terms: 2}, "leader")
	err := x.run()
	if audited := x.audit(1000); audited == nil {
		t.Errorf("the audit missed that nodes with different leaders count as the same state; the search returned: %v", err)
	}
}

// explorer holds the state of one search. A cluster's state is encoded as a list of numbers: the
// state of each node, the counts of writes, crashes and changes so far, and the sorted messages in
// flight.
type explorer struct {
	bounds
	t      testing.TB
	hidden string // a field that comparisons of states leave out; see walker.hidden
	plan   []plannedChange

	// These fields cache the states and steps of single nodes.
	tables     []*nodeTable // one table per server
	messages   numbering[message]
	summaries  numbering[summary]
	carriedOut int
	audited    int

	// These fields hold the graph of the cluster's states.
	seed maphash.Seed

	// numbers holds the state numbers by hash; with 100 million states, the chance of a hash
	// collision is 1 in 3000.
	numbers map[uint64]int32

	parents []int32

	// graph has one record per state: the state's flags, encoded as a negative number, followed by
	// its successors' numbers.
	graph []int32

	depth int

	// judged holds the combinations of node states whose safety has already been checked.
	judged map[[4]int32]bool

	// late is the outdated responses that the last call of explorer.follow delivered.
	late []nodeMove
}

func newExplorer(t testing.TB, b bounds, hidden string) *explorer {
	x := &explorer{bounds: b, t: t, hidden: hidden, plan: parseChanges(t, b.changes), seed: maphash.MakeSeed(), judged: map[[4]int32]bool{}}
	for i := range b.nodes {
		x.tables = append(x.tables, &nodeTable{numbers: map[string]int32{}, live: map[int32]*exploredNode{}})
		x.enter(x.boot(i), -1, 0)
	}
	return x
}

// members returns the number of servers in the initial configuration.
func (x *explorer) members() int { return x.nodes - x.spares }

// run explores all reachable states, breadth first.
func (x *explorer) run() error {
	root := make([]int32, x.nodes+1)
	x.numbers, x.parents = map[uint64]int32{x.hash(root): 0}, []int32{-1}
	var next, buf []int32
	// The states of one depth, each prefixed with its length.
	level := append([]int32{int32(len(root))}, root...)
	for at := int32(0); len(level) > 0; x.depth++ {
		for rest := level; len(rest) > 0; at++ {
			s := rest[1 : 1+rest[0]]
			rest = rest[len(s)+1:]
			x.graph = append(x.graph, -1-x.flags(s))
			for _, m := range x.moves(s) {
				if at == 0 && m.node > 0 && len(x.plan) == 0 {
					// In the initial state all servers are interchangeable, so only the first
					// server's moves are explored.
					continue
				}
				st := x.step(m.node, s[m.node], m.move)
				if st.breach != nil {
					return fmt.Errorf("%w:\n%s", st.breach, x.trace(at, m))
				}
				buf = x.follow(buf, s, m, st)
				h := x.hash(buf)
				to, ok := x.numbers[h]
				if !ok {
					to = int32(len(x.parents))
					x.numbers[h], x.parents = to, append(x.parents, at)
					next = append(append(next, int32(len(buf))), buf...)
				}
				if !ok || st.committed >= 0 {
					if err := x.check(buf, st.committed); err != nil {
						return fmt.Errorf("%w:\n%s", err, x.trace(at, m))
					}
				}
				x.graph = append(x.graph, to)
			}
			if len(x.parents) > exploreLimit {
				return fmt.Errorf("there are more than %d states", exploreLimit)
			}
		}
		level, next = next, level[:0]
	}
	return nil
}

func (x *explorer) hash(s []int32) uint64 {
	return maphash.Bytes(x.seed, unsafe.Slice((*byte)(unsafe.Pointer(&s[0])), 4*len(s)))
}

func (x *explorer) summaryOf(s []int32, i int) *summary {
	return x.summaries.values[x.tables[i].states[s[i]].summary]
}

// A cluster state packs three counters into one integer: the writes, crashes and membership changes
// so far. Each constant is the amount that one such event adds to the integer.
const (
	aWrite  = 1
	aCrash  = 1 << 8
	aChange = 1 << 16
)

type nodeMove struct {
	node int
	move move
}

// moves returns all moves that are possible in the cluster state s.
func (x *explorer) moves(s []int32) (all []nodeMove) {
	used := s[x.nodes]
	add := func(i int, m move, isPossible bool) {
		if isPossible {
			all = append(all, nodeMove{i, m})
		}
	}
	for i := range x.nodes {
		n, v := x.tables[i].states[s[i]], &x.summaryOf(s, i).view
		if n.isWriting && x.prompt {
			all = nil
		}
		add(i, finishWrite, n.isWriting)
		add(i, crashAndStart, int(used/aCrash%256) < x.crashes)
		if n.isWriting && x.prompt {
			return all
		}
		// Without the isAsking condition, a node could send pre-votes without end.
		add(i, timeOut, v.state != Leader && v.term < x.terms && !n.isAsking)
		add(i, clientWrites-move(used%256), v.state == Leader && int(used%256) < x.writes)
		if k := int(used / aChange); k < len(x.plan) {
			add(i, changeMembers-move(k), v.state == Leader && (x.plan[k].leader == "any" || x.plan[k].leader == v.id))
		}
	}
	for k, m := range s[x.nodes+1:] {
		add(x.messages.values[m].to, move(m), k == 0 || m != s[x.nodes+k])
	}
	return all
}

// follow returns the cluster's state after a step, using buf for the result. A response to a
// request of a past term or election is delivered immediately, which greatly reduces the number of
// states. follow records such responses in x.late.
func (x *explorer) follow(buf, s []int32, m nodeMove, st *nodeStep) []int32 {
	buf = append(append(buf[:0], s...), st.sent...)
	buf[m.node] = st.to
	switch {
	case m.move >= 0:
		k := x.nodes + 1 + slices.Index(s[x.nodes+1:], int32(m.move))
		buf = slices.Delete(buf, k, k+1)
	case m.move == crashAndStart:
		buf[x.nodes] += aCrash
	case m.move.isChange():
		buf[x.nodes] += aChange
	case m.move <= clientWrites:
		buf[x.nodes] += aWrite
	}
	x.late = x.late[:0]
	for k := x.nodes + 1; k < len(buf); k++ {
		a := x.messages.values[buf[k]]
		if !a.isAnswer() || !isLate(a, &x.summaryOf(buf, a.to).view) {
			continue
		}
		if st := x.step(a.to, buf[a.to], move(buf[k])); st.breach == nil && len(st.sent) == 0 {
			x.late = append(x.late, nodeMove{a.to, move(buf[k])})
			buf[a.to] = st.to
			buf = slices.Delete(buf, k, k+1)
			k--
		}
	}
	slices.Sort(buf[x.nodes+1:])
	return buf
}

// isLate reports whether the term or election in which a request was sent has ended by the time its
// answer arrives.
func isLate(a *message, v *view) bool {
	term, isVote := requestedTerm(a.cmd), false
	switch m := a.cmd.(type) {
	case *RequestVoteRequest:
		isVote = true
	case *RequestPreVoteRequest:
		term, isVote = m.Term-1, true
	}
	return term < v.term || isVote && term == v.term && v.state != Candidate
}

// check runs the safety checks on a cluster state, unless a state with the same node summaries has
// been checked before.
func (x *explorer) check(s []int32, committed int32) error {
	key := [4]int32{3: committed}
	for i := range x.nodes {
		key[i] = x.tables[i].states[s[i]].summary
	}
	if x.judged[key] {
		return nil
	}
	x.judged[key] = true
	var nodes []*summary
	for _, id := range key[:x.nodes] {
		nodes = append(nodes, x.summaries.values[id])
	}
	var leader *view
	if committed >= 0 {
		leader = &x.summaries.values[committed].view
	}
	return judge(nodes, leader)
}

// judge runs the simulator's safety checks on the summaries of a cluster's nodes. leader is the
// server that has just committed entries, or nil.
func judge(nodes []*summary, leader *view) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%v", p)
		}
	}()
	c := newChecker()
	for _, n := range nodes {
		c.books[n.view.id] = &book{disk: n.disk}
		for i, e := range n.entries {
			prev, _ := n.entries.term(uint64(i))
			c.note(e, prev)
		}
		if n.leader != (serverRef{}) {
			c.claim(n.leader.id, n.view.term)
		}
	}
	for _, n := range slices.SortedFunc(slices.Values(nodes), func(a, b *summary) int { return cmp.Compare(a.view.term, b.view.term) }) {
		c.learn(n.known, n.view.term)
	}
	for _, n := range nodes {
		if n.view.state == Leader {
			c.elected(&n.view, c.books[n.view.id])
		}
		c.hasApplied(&n.view)
	}
	if leader != nil {
		c.quorum(leader)
	}
	return nil
}

// learn records that the entry id and all entries before it are committed. term is the current term
// of the server that knows them to be committed.
func (c *checker) learn(id entryID, term uint64) {
	var news []fact
	for at := id; at.index > c.last(); {
		f := c.find(at)
		if f == nil {
			breakf("%v was committed, and no server has it", at)
		}
		news = append(news, *f)
		at = entryID{at.index - 1, f.prev}
	}
	for _, f := range slices.Backward(news) {
		c.extend(f, term)
	}
	if c.termOf(id.index) != id.term {
		breakf("%v was committed, and so was %d@%d", id, id.index, c.termOf(id.index))
	}
}

// These flags describe a state of the cluster.
const (
	hasLeader   = 1 << iota
	hasAnswered // All clients have their answers.

	// A server has reached the highest term, so the bounds may allow no further election.
	isLast
)

func (x *explorer) flags(s []int32) int32 {
	flags := int32(hasAnswered)
	for i := range x.nodes {
		n := x.summaryOf(s, i)
		if n.view.state == Leader {
			flags |= hasLeader
		}
		if n.view.term == x.terms {
			flags |= isLast
		}
		if n.isOwing {
			flags &^= hasAnswered
		}
	}
	return flags
}

// checkEnds checks liveness: every state must be able to reach a state with a leader, and a state
// in which all clients have their answers.
func (x *explorer) checkEnds() error {
	for _, end := range []struct {
		flag, excuse int32
		text         string
	}{{hasLeader, isLast, "no leader can be elected any more"}, {hasAnswered, 0, "a client never gets its answer"}} {
		reaches := make([]bool, len(x.parents))
		for found := true; found; {
			found = false
			// Next: whether a successor of state number at can reach a state with end.flag.
			at, next := len(reaches)-1, false
			for _, g := range slices.Backward(x.graph) {
				if g >= 0 {
					next = next || reaches[g]
					continue
				}
				if !reaches[at] && (next || (-1-g)&end.flag != 0) {
					reaches[at], found = true, true
				}
				at, next = at-1, false
			}
		}
		at := int32(-1)
		for _, g := range x.graph {
			if g >= 0 {
				continue
			}
			if at++; !reaches[at] && (-1-g)&end.excuse == 0 {
				return fmt.Errorf("%s:\n%s", end.text, x.trace(at))
			}
		}
	}
	return nil
}

// checkPlanDone fails unless at least one explored history commits all planned membership changes.
// A failure means that the search's bounds are too narrow to test those changes.
func (x *explorer) checkPlanDone() error {
	for _, n := range x.summaries.values {
		changes := 0
		for _, e := range n.entries[:n.view.commit] {
			if e.Type == LogConfiguration && e.Index > 1 {
				changes++
			}
		}
		if changes >= len(x.plan) {
			return nil
		}
	}
	return fmt.Errorf("no history within the bounds commits all of %q; the longest is\n%s", x.changes, x.trace(int32(len(x.parents)-1)))
}

// wayTo returns the moves of a shortest path to the cluster state with the given number, and that
// state's encoding.
func (x *explorer) wayTo(to int32) (moves []nodeMove, s []int32) {
	var way []int32
	for ; to > 0; to = x.parents[to] {
		way = append(way, to)
	}
	s = make([]int32, x.nodes+1)
	for _, to := range slices.Backward(way) {
		for _, m := range x.moves(s) {
			st := x.step(m.node, s[m.node], m.move)
			if st.breach != nil {
				continue
			}
			if next := x.follow(nil, s, m, st); x.numbers[x.hash(next)] == to {
				moves, s = append(append(moves, m), x.late...), next
				break
			}
		}
	}
	return moves, s
}

// trace returns a script of a shortest path to a state, followed by any further moves.
func (x *explorer) trace(to int32, further ...nodeMove) string {
	moves, _ := x.wayTo(to)
	return x.opening() + x.commands(append(moves, further...))
}

// opening returns the first lines of a script, which set up the cluster.
func (x *explorer) opening() string {
	text := fmt.Sprintf("option unhurried=on\noption shutdownonremove=off\ncluster %d\n", x.members())
	if x.preVote {
		text = "option prevote=on\n" + text
	}
	for i := x.members(); i < x.nodes; i++ {
		text += fmt.Sprintf("add %s\n", nodeID(i))
	}
	return text
}

func (x *explorer) commands(moves []nodeMove) (text string) {
	for _, m := range moves {
		text += x.command(m.node, m.move)
	}
	return text
}

// command returns a move as a line of a script; see TestScripts.
func (x *explorer) command(i int, m move) string {
	id := nodeID(i)
	switch {
	case m >= 0:
		q := x.messages.values[m]
		text := describe(q.cmd)
		if q.isAnswer() {
			text = answerText(q.cmd, q.resp, q.err)
		}
		return fmt.Sprintf("pass %s %s %s\n", nodeID(q.from), id, text)
	case m == timeOut:
		return fmt.Sprintf("timeout %s\n", id)
	case m == finishWrite:
		return fmt.Sprintf("write %s\n", id)
	case m == crashAndStart:
		return fmt.Sprintf("crash %s\nstart %[1]s\n", id)
	case m.isChange():
		c := x.plan[changeMembers-m]
		return fmt.Sprintf("change %s %s %s\n", id, c.command, c.server)
	default:
		return fmt.Sprintf("apply %s %s\n", id, writeName(m))
	}
}

// The search computes the states of each node in isolation, and can print a history as a script.
// When a whole simulated cluster runs that script, its nodes must reach the states that the search
// computed.
func TestExploreScripts(t *testing.T) {
	need.Slow(t)
	for _, b := range []bounds{{nodes: 3, terms: 2}, {nodes: 2, terms: 3, changes: "any remove n2", preVote: true}} {
		x := newExplorer(t, b, "")
		must(t, x.run())
		for k := range 20 {
			moves, state := x.wayTo(int32((k + 1) * (len(x.parents) - 1) / 20))
			s := newStage(t)
			script := x.opening() + x.commands(moves)
			for line := range strings.Lines(script) {
				s.do(strings.Fields(line))
			}
			for i := range x.nodes {
				st, want := s.nodes[nodeID(i)].raft.status(), x.summaryOf(state, i).view
				if st.state != want.state || st.term != want.term || st.last.index != want.last || st.durable != want.durable || st.commit != want.commit {
					t.Errorf("%s is %+v, want %+v, after\n%s", nodeID(i), st, want, script)
				}
			}
		}
	}
}

// TestExploreRestore runs one Raft.Restore on three servers, and injects a fault at each step of
// the restore in turn. After the fault, each pair of servers must be able to commit a write while
// the third server is down. For that, a server may have to undo the uncommitted restore by
// installing the leader's older snapshot (see recovery_forks.go). In that case the test also
// injects a crash at each step of the installation. The simulator's safety checks run throughout,
// and all three servers must end with the same state.
func TestExploreRestore(t *testing.T) {
	need.Slow(t)
	for _, kind := range []string{"memory", "own state", "durable", "vault"} {
		for _, isRefused := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/refused=%t", kind, isRefused), func(t *testing.T) {
				t.Parallel()
				counts := map[string]int{}
				exploreRestore(t, restoreHistory{kind: kind, isRefused: isRefused}, counts)
				t.Logf("%d histories, %d with a state replacement", counts["history"], counts["state replacement"])
				if !isRefused && counts["state replacement"] == 0 {
					t.Error("no history has a state replacement")
				}
			})
		}
	}
}

// restoreHistory describes one run of TestExploreRestore. The restore is always called on n1.
type restoreHistory struct {
	kind      string // the kind of FSM that every server uses
	isRefused bool
	step      int    // The fault strikes after this many steps of the restore.
	fault     string // a key of restoreFaults
	absent    int    // the server that is down afterwards

	// A server that undoes the restore crashes this many steps into the undoing; 0 means no crash.
	crashAt int
}

var restoreFaults = map[string]func(s *sim){
	"n1 crashes": func(s *sim) { s.crash(s.servers[0]) },
	"n2 crashes": func(s *sim) { s.crash(s.servers[1]) },
	"all crash": func(s *sim) {
		for _, sv := range s.servers[:3] {
			s.crash(sv)
		}
	},
	"n2 or n3 takes over":          func(s *sim) { s.takeOver(true) },
	"n2 or n3 is elected, briefly": func(s *sim) { s.takeOver(false) },
}

// takeOver cuts n1 off from the other servers until one of them is the leader. If commits is set,
// the partition lasts until the new leader has also committed an entry.
func (s *sim) takeOver(commits bool) {
	for _, other := range []ServerID{"n2", "n3"} {
		s.cut[link{"n1", other}], s.cut[link{other, "n1"}] = true, true
	}
	s.tickUntil(func() bool {
		sv := s.leader()
		return sv != nil && sv.id != "n1" && (!commits || sv.node.raft.commit >= sv.node.raft.leadership.firstIndexOfTerm)
	})
	clear(s.cut)
}

// tickUntil lets the cluster run until a condition holds.
func (s *sim) tickUntil(isDone func() bool) {
	for deadline := s.now.Add(time.Minute); !isDone(); s.tick() {
		if s.now.After(deadline) {
			breakf("the servers that are up make no progress")
		}
	}
}

func exploreRestore(t *testing.T, h restoreHistory, counts map[string]int) {
	stride := 1
	if testing.Short() || race.Enabled {
		stride = 4
	}
	play := func(h restoreHistory) restoreOutcome {
		out, err := h.play(t)
		if counts["history"]++; err != nil {
			t.Fatalf("the history %+v failed: %v", h, err)
		}
		return out
	}
	h.step = math.MaxInt
	steps := play(h).steps
	for h.step = 1; h.step <= steps; h.step += stride {
		for h.fault = range restoreFaults {
			for h.absent = range 3 {
				h.crashAt = 0
				switching := play(h).replacementSteps
				counts["state replacement"] += min(switching, 1)
				for h.crashAt = 1; h.crashAt <= switching; h.crashAt += stride {
					play(h)
				}
			}
		}
	}
}

// restoreOutcome holds two counts of simulation steps. steps is the length of the restore.
// replacementSteps is how long a server took to undo the restore by installing the leader's older
// snapshot.
type restoreOutcome struct{ steps, replacementSteps int }

func (h restoreHistory) play(t *testing.T) (out restoreOutcome, err error) {
	defer catchBreach(&err)
	s := newCalmSim(t, h.kind)
	s.commitWrite()
	s.snapshot(s.servers[1]) // n2 gets an older snapshot, and n3 has none
	s.commitWrite()
	s.tickUntil(s.agreed)

	begin := s.steps
	s.restoreWith(s.servers[0], 10, h.isRefused, true)
	s.tickUntil(func() bool { return s.steps-begin >= h.step || len(s.calls) == 0 && (h.isRefused || s.agreed()) })
	out.steps = s.steps - begin
	if h.fault != "" {
		restoreFaults[h.fault](s)
		s.crash(s.servers[h.absent])
		s.servers[h.absent].idle = true
		for i, sv := range s.servers[:3] {
			if i != h.absent {
				s.start(sv)
			}
		}
		s.after = func(n *simNode) {
			s.afterStep(n)
			if n.raft.historyGuard.stateReplacement != nil || n.raft.historyGuard.persistent.replacedSnapshot.index > 0 {
				if out.replacementSteps++; out.replacementSteps == h.crashAt {
					s.crashSoon(s.server(n.id))
				}
			}
		}
		s.commitWrite()
	}
	s.heal()
	return out, s.converge()
}

// crashSoon crashes a server after the current step, and starts it again.
func (s *sim) crashSoon(sv *simServer) {
	s.in(0, func() {
		s.crash(sv)
		s.restartIn(sv, time.Millisecond)
	})
}

// commitWrite lets the cluster run until a client's write has succeeded.
func (s *sim) commitWrite() {
	var call *simCall
	var next time.Time
	err := errors.New("no write yet")
	s.tickUntil(func() bool {
		if sv := s.leader(); err != nil && sv != nil && !s.waits(call) && s.now.After(next) {
			next, call = s.now.Add(10*time.Millisecond), s.write(sv, func(e error) { err = e })
		}
		return err == nil
	})
}

// newCalmSim returns a simulation of three servers without random faults. All servers use the given
// kind of FSM, and n1 is the leader.
func newCalmSim(t *testing.T, kind string) *sim {
	s := newSim(t, 1, 0)
	s.plan = simPlan{size: 3, restores: true, latency: time.Millisecond, sync: time.Millisecond, apply: time.Millisecond}
	s.loss, s.slow, s.late, s.healed, s.rpcTimeout = 0, 0, 0, true, time.Second
	s.servers = nil
	clear(s.peers)
	for i := range 3 {
		conf := s.drawConfig(nodeID(i), 3, 2)
		conf.MaxAppendEntries, conf.TrailingLogs, conf.NoSnapshotRestoreOnStart = 1, 100, kind == "own state" || kind == "vault"
		s.servers = append(s.servers, &simServer{id: nodeID(i), conf: conf, onDisk: kind == "durable", isVault: kind == "vault"})
	}
	if *simTrace {
		s.traceTo(os.Stderr)
	}
	s.boot()
	s.timeout(s.servers[0].node)
	s.tickUntil(s.agreed)
	return s
}
