package handoff

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
)

// This file determines the outcome of a proposed command that this node cannot commit
// itself. The command's index and term are known. The outcome depends on which of the following the
// local FSM applies or restores (R22):
//
//   - The entry with that index and term: the command has taken effect.
//   - An entry of a later term, at that index or below: the command never takes effect. Terms never
//     decrease along a log, so no log has both entries, and every later leader has the applied one.
//   - A snapshot that covers the index: the outcome is unknown, because a snapshot from
//     Raft.Restore covers the indexes of uncommitted entries without containing them.
//
// Truncation of the entry from the local log proves nothing: other servers may still have it, and
// commit it.

// Command is a proposed command whose caller waits for the outcome.
type Command interface {
	// Position returns the index and term at which a leader has appended the command.
	Position() (index, term uint64)

	// Complete passes the outcome to the caller. It must ignore all calls but the first.
	Complete(response any, err error)

	// IsComplete reports whether the caller has stopped waiting.
	IsComplete() bool
}

// Result is the FSM's result for one entry.
type Result struct {
	Index, Term uint64
	Response    any
	Err         error
}

var (
	// ErrOverwritten reports a command that will never take effect.
	ErrOverwritten = errors.New("another leader has overwritten the command before it was committed")

	// ErrCovered reports a command that may or may not have taken effect.
	ErrCovered = errors.New("the outcome is unknown: a snapshot has replaced the part of the log that may contain the command")
)

// Undecided holds the commands that wait for their outcome. It is safe for concurrent use, and its
// zero value is empty.
type Undecided struct {
	active atomic.Int32 // the number of waiting commands plus the number of unanswered batches

	mu      sync.Mutex
	waiting map[uint64][]Command // the waiting commands, by log index

	// Abandoned commands are removed when len(waiting) reaches sweepAt.
	sweepAt int

	// lastIndex and lastTerm name the last applied entry that the FSM runner has reported.
	lastIndex, lastTerm uint64

	closed error // not nil once the node has shut down

	// unanswered counts the forwarded batches that the leader has not answered yet. The leader's
	// response uses a separate connection, and may arrive after the command has been applied here.
	// So results are kept in recent while unanswered is positive.
	unanswered int
	recent     []Result // the results of the latest entries, with consecutive indexes
}

// minSweep is the number of waiting commands below which abandoned ones are not cleaned up.
const minSweep = 256

// MaxRecent limits how many FSM results are kept while a response from the leader is outstanding.
const MaxRecent = 1 << 14

// IsActive reports whether the tracker needs to be told of applied entries.
func (t *Undecided) IsActive() bool { return t.active.Load() > 0 }

// BeginBatch starts keeping the FSM's results before commands are forwarded, since they may be
// applied here before the leader reports their indexes. The caller must call EndBatch when the
// leader has responded or the batch is abandoned.
func (t *Undecided) BeginBatch() {
	t.active.Add(1)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.unanswered++
}

// EndBatch stops keeping the FSM's results, unless another forwarded batch is still unanswered.
func (t *Undecided) EndBatch() {
	t.active.Add(-1)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.unanswered--; t.unanswered == 0 {
		t.recent = nil
	}
}

// Await registers a command, to be completed when the FSM has applied the entry at its index.
func (t *Undecided) Await(c Command) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch index, term := c.Position(); {
	case t.closed != nil:
		c.Complete(nil, t.closed)
	case index > t.lastIndex && term < t.lastTerm:
		c.Complete(nil, ErrOverwritten)
	case index > t.lastIndex:
		if t.waiting == nil {
			t.waiting = map[uint64][]Command{}
		}
		// Abandoned commands pile up while the FSM hangs.
		if len(t.waiting) >= max(t.sweepAt, minSweep) {
			t.end(nil, Command.IsComplete)
			t.sweepAt = 2 * len(t.waiting)
		}
		t.waiting[index] = append(t.waiting[index], c)
		t.active.Add(1)
	case len(t.recent) > 0 && index >= t.recent[0].Index && index <= t.recent[len(t.recent)-1].Index:
		t.recent[index-t.recent[0].Index].complete(c)
	default:
		c.Complete(nil, fmt.Errorf("%w, or this server applied the entry so long before the leader reported its index that the result is no longer kept", ErrCovered))
	}
}

// complete completes a command that was appended at the index r.Index. If the command's term is
// r.Term, the command gets the FSM's result. Otherwise it fails with ErrOverwritten.
func (r *Result) complete(c Command) {
	if _, term := c.Position(); term != r.Term {
		c.Complete(nil, ErrOverwritten)
		return
	}
	c.Complete(r.Response, r.Err)
}

// Applied passes the FSM's result for an entry to the commands that wait for it. The FSM runner
// calls it for each entry, in order, while IsActive is true.
func (t *Undecided) Applied(r Result) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, c := range t.waiting[r.Index] {
		r.complete(c)
		t.active.Add(-1)
	}
	delete(t.waiting, r.Index)
	t.reached(r.Index, r.Term)
	if t.unanswered == 0 {
		return
	}
	switch n := len(t.recent); {
	case n > 0 && t.recent[n-1].Index+1 != r.Index:
		t.recent = nil // a snapshot has left a gap in the indexes
	case n == MaxRecent:
		kept := copy(t.recent, t.recent[n/2:])
		clear(t.recent[kept:])
		t.recent = t.recent[:kept]
	}
	t.recent = append(t.recent, r)
}

// reached remembers the index and term of the last entry that the FSM has applied. If that entry
// begins a new term, all waiting commands of older terms fail as overwritten.
func (t *Undecided) reached(index, term uint64) {
	isNewTerm := term > t.lastTerm
	t.lastIndex, t.lastTerm = index, term
	if isNewTerm {
		t.end(ErrOverwritten, func(c Command) bool { _, its := c.Position(); return its < term })
	}
}

// end removes every waiting command for which isOver returns true, and completes the command with
// err.
func (t *Undecided) end(err error, isOver func(Command) bool) {
	for index, commands := range t.waiting {
		left := slices.DeleteFunc(commands, func(c Command) bool {
			if !isOver(c) {
				return false
			}
			c.Complete(nil, err)
			t.active.Add(-1)
			return true
		})
		if t.waiting[index] = left; len(left) == 0 {
			delete(t.waiting, index)
		}
	}
}

// Restored fails the commands whose indexes a snapshot covers. The FSM runner calls it after
// restoring the snapshot that ends at the given index and term.
func (t *Undecided) Restored(index, term uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.recent = nil
	t.end(ErrCovered, func(c Command) bool { its, _ := c.Position(); return its <= index })
	t.reached(index, term)
}

// Close fails all waiting commands, and all later ones, with err. If Close is called again, later
// commands still get the first error.
func (t *Undecided) Close(err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closed, t.recent = cmp.Or(t.closed, err), nil
	t.end(err, func(Command) bool { return true })
}
