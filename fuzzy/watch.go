package fuzzy

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest"
)

// These constants name the violations that a watch reports. R1 to R19 are rules in
// docs/internals/safety-rules.md.
const (
	electionSafety     = "two leaders of a term"
	leaderVotes        = "leader without the votes of a majority on disk (R1)"
	leaderCompleteness = "leader without a committed entry"
	logMatching        = "logs do not match"
	commitQuorum       = "committed entry not on the disks of a majority (R4)"
	termFell           = "term fell (R1)"
	secondVote         = "second vote in a term (R1)"
	claimNotDurable    = "vote request claims what is not on disk (R1)"
	gap                = "gap in a log on disk (R10)"
	entryBeforeTerm    = "entry stored before its term (R19)"
	commitTooHigh      = "leader names a commit index beyond its request (R3)"
	indexFell          = "commit or applied index fell"
	wrongSnapshot      = "snapshot of an entry that was not committed"
)

// id identifies a log entry by its index and term.
type id struct{ index, term uint64 }

func (i id) String() string { return fmt.Sprintf("%d@%d", i.index, i.term) }

// fact is a log entry that the watch has seen in a request or on a disk.
type fact struct {
	id
	kind   raft.LogType
	data   []byte
	prev   *fact // the previous entry; nil for the first entry or if unknown
	config *fact // the latest configuration entry at or before this entry; nil if unknown

	// held has one bit for each server that has the entry on disk, or had it when its disk was
	// wiped.
	held uint64

	voters []raft.Server
}

// commit is an entry that some FSM has applied.
type commit struct {
	term  uint64
	known uint64 // the value of watch.newest when the entry was first applied
}

// watch sees all requests, all disk writes and all applied entries. It checks the properties
// in Figure 3 of the Raft paper, and those of this library's rules that are observable from
// outside. It is safe for concurrent use.
type watch struct {
	begin time.Time

	mu        sync.Mutex
	broken    *rafttest.Violation // the first violation that has not been reported yet
	facts     map[id]*fact
	configs   []*fact
	committed []commit // the committed entries by index; zero where the entry is not known
	leaders   map[uint64]raft.ServerID
	newest    uint64 // the highest term with a leader
	numbers   map[raft.ServerID]int
	disks     map[raft.ServerID]*disk
	votes     map[ballot]raft.ServerAddress
	lives     map[raft.ServerID]*life

	// asked holds the links on which the sender has asked for the receiver's capabilities.
	asked map[link]bool
}

// ballot identifies one voter in one term. A voter may cast at most one vote per term.
type ballot struct {
	voter raft.ServerID
	term  uint64
}

// disk mirrors the contents of a server's disk. A server that is wiped gets a new disk.
type disk struct {
	server    raft.ServerID
	term      uint64
	candidate string // the candidate of the vote that is being written
	votes     map[uint64]string
	log       map[uint64]*fact
	last      uint64 // index of the log's last entry
	snapshot  id
	bases     map[uint64]id // all snapshots that were ever stored, by index
	members   []raft.Server // the configuration in the newest snapshot
	recent    []diskEvent
}

// diskEvent is a write or a deletion that reached a disk.
type diskEvent struct {
	at     time.Duration
	what   string
	lo, hi id
}

// recentEvents is how many diskEvents the watch keeps for each disk.
const recentEvents = 40

// happened records a disk event, for the report of a failure.
func (w *watch) happened(d *disk, what string, lo, hi id) {
	if len(d.recent) == recentEvents {
		d.recent = append(d.recent[:0], d.recent[recentEvents/2:]...)
	}
	d.recent = append(d.recent, diskEvent{time.Since(w.begin), what, lo, hi})
}

// story returns the most recent events of each disk, as text.
func (w *watch) story() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	var b strings.Builder
	for _, server := range slices.Sorted(maps.Keys(w.disks)) {
		fmt.Fprintf(&b, "what reached the disk of %s:\n", server)
		for _, e := range w.disks[server].recent {
			fmt.Fprintf(&b, "  %9.3f %s %v..%v\n", e.at.Seconds(), e.what, e.lo, e.hi)
		}
	}
	return b.String()
}

// life holds the term and indexes that a running node last reported.
type life struct {
	raft                  *raft.Raft
	term, commit, applied uint64
}

func newWatch() *watch {
	return &watch{
		facts: map[id]*fact{}, leaders: map[uint64]raft.ServerID{}, numbers: map[raft.ServerID]int{},
		disks: map[raft.ServerID]*disk{}, votes: map[ballot]raft.ServerAddress{}, lives: map[raft.ServerID]*life{},
		asked: map[link]bool{},
	}
}

// fail records a violation. The caller must hold w.mu. The same applies to all methods below,
// unless their comments say that they take the lock.
func (w *watch) fail(property, format string, args ...any) {
	if w.broken == nil {
		w.broken = &rafttest.Violation{Property: property, Detail: fmt.Sprintf(format, args...)}
	}
}

// found returns the recorded violation, if any, and clears it.
func (w *watch) found() error {
	v := w.broken
	w.broken = nil
	if v == nil {
		return nil // returning v would give a non-nil error that holds a nil pointer
	}
	return v
}

// Found takes the lock and calls found.
func (w *watch) Found() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.found()
}

// open registers a new, empty disk for a server.
func (w *watch) open(server raft.ServerID) *disk {
	w.mu.Lock()
	defer w.mu.Unlock()
	if _, ok := w.numbers[server]; !ok {
		w.numbers[server] = len(w.numbers)
	}
	d := &disk{server: server, votes: map[uint64]string{}, log: map[uint64]*fact{}, bases: map[uint64]id{}}
	w.disks[server] = d
	return d
}

// note records the entry e and its predecessor prev, which is nil if unknown. It checks Raft's Log
// Matching property: two logs that have the same entry are equal up to that entry.
func (w *watch) note(e *raft.Log, prev *fact) *fact {
	at := id{e.Index, e.Term}
	f := w.facts[at]
	if f == nil {
		f = &fact{id: at, kind: e.Type, data: e.Data, prev: prev}
		w.facts[at] = f
		f.settle()
		if f.kind == raft.LogConfiguration {
			f.voters = voters(raft.DecodeConfiguration(e.Data).Servers)
			w.configs = append(w.configs, f)
		}
		return f
	}
	switch {
	case f.kind != e.Type || !bytes.Equal(f.data, e.Data):
		w.fail(logMatching, "two entries %v: %v %q and %v %q", at, f.kind, f.data, e.Type, e.Data)
	case prev == nil:
	case f.prev == nil:
		f.prev = prev
		f.settle()
	case f.prev != prev:
		w.fail(logMatching, "entry %v follows %v in one log and %v in another", at, f.prev.id, prev.id)
	}
	return f
}

// settle finds the configuration that is in force at an entry.
func (f *fact) settle() {
	switch {
	case f.kind == raft.LogConfiguration:
		f.config = f
	case f.prev != nil:
		f.config = f.prev.config
	}
}

func voters(servers []raft.Server) []raft.Server {
	return slices.DeleteFunc(slices.Clone(servers), func(s raft.Server) bool { return s.Suffrage != raft.Voter })
}

// covers reports whether a disk has an entry, in its log or in a snapshot.
func (d *disk) covers(at id) bool {
	f := d.log[at.index]
	return at.index <= d.snapshot.index || f != nil && f.id == at
}

// isCommitted reports whether an entry is known to be committed.
func (w *watch) isCommitted(at id) bool {
	return at.index < uint64(len(w.committed)) && w.committed[at.index].term == at.term
}

// applied records that an FSM has applied an entry, and checks that a majority has the entry
// on disk. It takes the lock.
func (w *watch) applied(e *raft.Log) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for uint64(len(w.committed)) <= e.Index {
		w.committed = append(w.committed, commit{})
	}
	c := &w.committed[e.Index]
	if c.term != 0 {
		return // rafttest checks that all FSMs apply the same entries
	}
	*c = commit{e.Term, w.newest}
	f := w.facts[id{e.Index, e.Term}]
	if f == nil {
		w.fail(commitQuorum, "%d@%d was applied, and was on no disk", e.Index, e.Term)
		return
	}
	w.isKept(f)
}

// isKept checks that a majority of the voters has the committed entry f on disk (R4). The voters
// may be those of the configuration in force at f, or those of any later configuration. isKept also
// accepts exactly half of the voters. The leader may already use a new configuration with one voter
// fewer, and the watch learns of a configuration only when it reaches a disk.
func (w *watch) isKept(f *fact) {
	enough := func(c *fact) bool {
		return 2*w.count(c.voters, func(s raft.Server) bool { return w.has(s.ID, f) }) >= len(c.voters)
	}
	later := func(c *fact) bool { return c.index > f.index && enough(c) }
	if f.config != nil && !enough(f.config) && !slices.ContainsFunc(w.configs, later) {
		w.fail(commitQuorum, "%v is on the disks of %v; voters are %v", f.id, w.holders(f), names(f.config.voters))
	}
}

func (w *watch) count(of []raft.Server, has func(raft.Server) bool) (n int) {
	for _, s := range of {
		if has(s) {
			n++
		}
	}
	return n
}

func (w *watch) has(server raft.ServerID, f *fact) bool {
	d := w.disks[server]
	return f.held&w.bit(server) != 0 || d != nil && d.snapshot.index >= f.index
}

func (w *watch) bit(server raft.ServerID) uint64 { return 1 << w.numbers[server] }

func (w *watch) holders(f *fact) (all []raft.ServerID) {
	for server := range w.disks {
		if w.has(server, f) {
			all = append(all, server)
		}
	}
	slices.Sort(all)
	return all
}

func names(servers []raft.Server) (all []raft.ServerID) {
	for _, s := range servers {
		all = append(all, s.ID)
	}
	return all
}

// started checks that a node has not started in a lower term than the term stored on its disk. It
// takes the watch's lock.
func (w *watch) started(server raft.ServerID, r *raft.Raft) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.lives[server] = &life{raft: r}
	if d := w.disks[server]; r.CurrentTerm() < d.term {
		w.fail(termFell, "%s starts in term %d, its disk has %d", server, r.CurrentTerm(), d.term)
	}
	return w.found()
}

// looked checks that a running node's term, commit index and applied index never fall. It
// takes the lock.
func (w *watch) looked(server raft.ServerID, r *raft.Raft) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	l := w.lives[server]
	applied, commit, term := r.AppliedIndex(), r.CommitIndex(), r.CurrentTerm()
	if term < l.term {
		w.fail(termFell, "of %s from %d to %d", server, l.term, term)
	}
	if commit < l.commit || applied < l.applied {
		w.fail(indexFell, "of %s: commit %d to %d, applied %d to %d", server, l.commit, commit, l.applied, applied)
	}
	l.term, l.commit, l.applied = term, commit, applied
	return w.found()
}
