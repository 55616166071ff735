package rafttest

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/internal/conformance"
	"github.com/hashicorp/raft/testing/internal/sim"
)

// Violation is the error for a broken correctness property.
type Violation struct {
	Property string // the short name of the broken guarantee, such as "lost write"
	Detail   string
}

// Error returns the name of the property and the details.
func (v *Violation) Error() string { return v.Property + ": " + v.Detail }

func violation(property, format string, args ...any) *Violation {
	return &Violation{property, fmt.Sprintf(format, args...)}
}

// The values of Violation.Property that [Model.Check] reports.
const (
	lostWrite       = "lost write"
	movedWrite      = "moved write"
	repeatedWrite   = "repeated write"
	refusedWrite    = "refused write took effect"
	unknownCommand  = "command of nobody"
	reorderedWrites = "reordered writes"
	wrongResponse   = "wrong response"
	staleRead       = "stale read"
	earlyRead       = "read of the future"
	impossibleRead  = "read of a state that never was"
)

// Model defines the sequential behavior against which a history is checked.
type Model struct {
	// NewFSM makes an empty FSM, on which the log is replayed.
	NewFSM func() raft.FSM

	// Read answers the query of a read from an FSM. It must not change the FSM.
	// It may be nil if there are no reads.
	Read func(fsm raft.FSM, query any) any

	// Equal compares the responses of writes and the results of reads. If it is nil, errors are
	// compared by their text and other values with [reflect.DeepEqual].
	Equal func(a, b any) bool

	// unmarked is true if the cluster's FSMs did not see the entries' Extensions, so a replay
	// strips them too.
	unmarked bool
}

// apply applies an entry to fsm and returns the response. It first strips the Extensions if the
// cluster's FSMs did not see them.
func (m Model) apply(fsm raft.FSM, e raft.Log) any {
	if m.unmarked {
		e.Extensions = nil
	}
	return sim.ApplyTo(fsm, &e)
}

// Check returns nil if a history is linearizable. committed must hold every command that the
// cluster has committed, in index order. The error joins the first few violations, each of type
// [*Violation].
//
// The check is exact and takes nearly linear time, because the log gives the order of the writes.
// It verifies that
//
//   - every command in the log belongs to an operation, and occurs only once; an acknowledged write
//     is in the log at the index that its client was told, and a refused write is not in the log;
//   - if one write returned before another was called, the first precedes the second in the log;
//   - the responses are those of a replay of the log on a fresh FSM;
//   - each read's result matches the replayed state after some entry. That state includes every
//     write that returned before the read was called, includes no write that was called after the
//     read returned, and is no older than the state seen by any read that returned before this read
//     was called. Each read is matched to the earliest such state, which leaves the most states
//     available to later reads.
func (m Model) Check(ops []Operation, committed []raft.Log) error {
	c := &logCheck{Model: m, log: committed, at: map[uint64]uint64{}}
	if c.Equal == nil {
		c.Equal = sim.SameResult
	}
	c.sort(ops)
	c.locate()
	c.acknowledged()
	c.order()
	c.replay()
	return errors.Join(c.broken...)
}

// logCheck is the working state of one linearizability check of a history against the committed
// log.
type logCheck struct {
	Model
	log    []raft.Log
	writes []*Operation // the history's writes, sorted by call; the reads are sorted likewise
	reads  []*Operation
	at     map[uint64]uint64 // maps the operation ID of a write to the log index of its entry
	broken []error
}

func (c *logCheck) fail(property, format string, args ...any) {
	if len(c.broken) < sim.MaxViolations {
		c.broken = append(c.broken, violation(property, format, args...))
	}
}

func (c *logCheck) sort(ops []Operation) {
	for i := range ops {
		switch op := &ops[i]; {
		case op.Kind == Write:
			c.writes = append(c.writes, op)
		case op.Outcome == Done:
			c.reads = append(c.reads, op)
		}
	}
	byCall := func(a, b *Operation) int { return cmp.Compare(a.Call, b.Call) }
	slices.SortFunc(c.writes, byCall)
	slices.SortFunc(c.reads, byCall)
}

// locate finds the log index of each client write. It reports a violation for a committed entry
// that no client sent, that was refused, or that occurs twice.
func (c *logCheck) locate() {
	byID := make(map[uint64]*Operation, len(c.writes))
	for _, op := range c.writes {
		byID[op.ID] = op
	}
	for i := range c.log {
		e := &c.log[i]
		op := byID[sim.OperationID(e.Extensions)]
		switch {
		case op == nil || !bytes.Equal(op.Command, e.Data):
			c.fail(unknownCommand, "entry %d, %s", e.Index, conformance.Shorten(e.Data))
			continue
		case op.Outcome == Refused:
			c.fail(refusedWrite, "entry %d is %v", e.Index, op)
		case c.at[op.ID] != 0:
			c.fail(repeatedWrite, "entries %d and %d are %v", c.at[op.ID], e.Index, op)
			continue
		}
		c.at[op.ID] = e.Index
	}
}

// acknowledged checks that every acknowledged write is in the log, at the index that its client was
// told.
func (c *logCheck) acknowledged() {
	for _, op := range c.writes {
		switch at := c.at[op.ID]; {
		case op.Outcome != Done || at == op.Index:
		case at == 0:
			c.fail(lostWrite, "not in the log: %v", op)
		default:
			c.fail(movedWrite, "at %d in the log: %v", at, op)
		}
	}
}

// order checks that the log respects real time: if write A returned before write B was called, A
// must precede B in the log.
func (c *logCheck) order() {
	last := newest(c.writes, c.place)
	for _, op := range c.writes {
		before, index := last(op.Call)
		if at := c.at[op.ID]; at != 0 && at < index {
			c.fail(reorderedWrites, "at %d in the log: %v\nat %d: %v, which had returned", at, op, index, before)
		}
	}
}

// place returns the log index of a write, or 0 if the write is not in the log.
func (c *logCheck) place(op *Operation) uint64 { return c.at[op.ID] }

// newest returns a lookup function. Given the sequence number of a call, the function finds the
// operation with the highest log index among those that succeeded before that call. Successive
// lookups must not use decreasing sequence numbers.
func newest(ops []*Operation, index func(*Operation) uint64) func(call uint64) (*Operation, uint64) {
	returned := slices.DeleteFunc(slices.Clone(ops), func(op *Operation) bool { return op.Return == 0 || op.Outcome != Done })
	slices.SortFunc(returned, func(a, b *Operation) int { return cmp.Compare(a.Return, b.Return) })
	var best *Operation
	var highest uint64
	return func(call uint64) (*Operation, uint64) {
		for len(returned) > 0 && returned[0].Return < call {
			if i := index(returned[0]); i > highest {
				best, highest = returned[0], i
			}
			returned = returned[1:]
		}
		return best, highest
	}
}

// readPoint is a read and the range of states that the read may have observed. The range runs from
// the state after entry lo to the state after entry hi.
type readPoint struct {
	op     *Operation
	lo, hi uint64

	// tried is true if readAt has examined this read, and has raised lo to the state that earlier
	// reads saw.
	tried bool
}

// readPoints returns a range of log indexes for each read. The read may have seen the state after
// any entry in that range. The range is bounded by the writes that precede and follow the read in
// real time.
func (c *logCheck) readPoints() []*readPoint {
	points := make([]*readPoint, len(c.reads))
	last := newest(c.writes, c.place)
	for i, op := range c.reads {
		_, lo := last(op.Call)
		points[i] = &readPoint{op: op, lo: lo}
	}
	// A read cannot see a write that was called after the read returned. Walk both lists backward.
	byReturn := slices.Clone(points)
	slices.SortFunc(byReturn, func(a, b *readPoint) int { return cmp.Compare(b.op.Return, a.op.Return) })
	next, writes := c.lastIndex()+1, c.writes
	for _, p := range byReturn {
		for len(writes) > 0 && writes[len(writes)-1].Call > p.op.Return {
			if at := c.place(writes[len(writes)-1]); at != 0 {
				next = min(next, at)
			}
			writes = writes[:len(writes)-1]
		}
		p.hi = next - 1
	}
	return points
}

func (c *logCheck) lastIndex() uint64 {
	if len(c.log) == 0 {
		return 0
	}
	return c.log[len(c.log)-1].Index
}

// replay applies the log to a fresh FSM, and compares the recorded responses and read results with
// those of that FSM.
func (c *logCheck) replay() {
	byIndex := make(map[uint64]*Operation, len(c.writes))
	for _, op := range c.writes {
		if op.Outcome == Done {
			byIndex[c.at[op.ID]] = op
		}
	}
	fsm, points := c.NewFSM(), c.readPoints()
	points = c.readAt(fsm, 0, points)
	for i := range c.log {
		e := &c.log[i]
		response := c.apply(fsm, *e)
		if op := byIndex[e.Index]; op != nil && !c.Equal(op.Result, response) {
			was, is := sim.Apart(op.Result, response)
			c.fail(wrongResponse, "%s, a replay of the log gives %s: %v\n%s", was, is, op, usualCauses)
		}
		points = c.readAt(fsm, e.Index, points)
	}
}

// readAt compares the pending reads, sorted by call, with the FSM's state after the entry at index,
// and returns the reads that remain pending. A read that does not match, and cannot have seen a
// later state, is a violation.
func (c *logCheck) readAt(fsm raft.FSM, index uint64, points []*readPoint) []*readPoint {
	kept := points[:0]
	limit := ^uint64(0) // the earliest Return of any read that remains pending
	for i, p := range points {
		if p.lo > index || p.op.Call > limit {
			// This read needs a later state, and so does every read called after it.
			return append(kept, points[i:]...)
		}
		if !p.tried {
			p.tried, p.lo = true, index
		}
		switch fits := index <= p.hi && c.Equal(c.Read(fsm, p.op.Query), p.op.Result); {
		case fits:
		case index < p.hi:
			kept = append(kept, p)
			limit = min(limit, p.op.Return)
		default:
			// Limits the calls of wrongRead, each of which replays the whole log.
			if len(c.broken) < sim.MaxViolations {
				c.wrongRead(p)
			}
		}
	}
	return kept
}

// wrongRead adds the violation for a read with a wrong result. It replays the log to tell whether
// the result comes from a state that is too old, from a state that is too new, or from no state at
// all.
func (c *logCheck) wrongRead(p *readPoint) {
	fsm := c.NewFSM()
	fits := func() bool { return c.Equal(c.Read(fsm, p.op.Query), p.op.Result) }
	before, after := fits(), false
	for i := range c.log {
		e := &c.log[i]
		c.apply(fsm, *e)
		if e.Index <= p.hi {
			before = before || fits()
		} else {
			after = after || fits()
		}
	}
	property := impossibleRead
	switch {
	case before:
		property = staleRead
	case after:
		property = earlyRead
	}
	c.fail(property, "not the state after any of the entries %d to %d: %v", p.lo, p.hi, p.op)
}
