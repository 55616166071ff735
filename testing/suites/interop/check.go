package main

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft/testing/suites/internal/suite"
	"github.com/hashicorp/raft/testing/suites/interop/node/control"
)

// The checks in this file are pure functions of the recorded data, so that unit tests can verify
// that each check detects a violation.

// write is a command that a client sent. Start and End are on the driver's
// clock; End is when the outcome was known.
type write struct {
	Client, Seq uint32
	Sum         uint64
	Node        string
	Start, End  time.Duration
	control.Result
}

func (w write) String() string {
	return fmt.Sprintf("write %d/%d by %s at %v..%v: %s index %d term %d %s",
		w.Client, w.Seq, w.Node, w.Start.Round(time.Millisecond), w.End.Round(time.Millisecond),
		w.Outcome, w.Index, w.Term, w.Error)
}

type writeID struct{ client, seq uint32 }

// checkHistory compares the clients' results with the applied commands. An acknowledged write
// must be at its reported index, a refused write must be absent, and no write may appear
// twice. A write that was sent after another was acknowledged must come after it.
func checkHistory(writes []write, applied []control.Record) error {
	var wrong suite.Findings
	at := map[writeID]control.Record{}
	for _, rec := range applied {
		id := writeID{rec.Client, rec.Seq}
		if first, twice := at[id]; twice {
			wrong.Add("applied twice: %+v and %+v", first, rec)
		}
		at[id] = rec
	}
	for _, w := range writes {
		id := writeID{w.Client, w.Seq}
		rec, found := at[id]
		delete(at, id)
		switch {
		case w.Outcome == control.Acked && w.Error != "":
			wrong.Add("odd success: %v", w)
		case w.Outcome == control.Acked && !found:
			wrong.Add("acknowledged and lost: %v", w)
		case w.Outcome == control.Acked && (rec.Index != w.Index || rec.Term != w.Term):
			wrong.Add("acknowledged elsewhere: %v, applied as %+v", w, rec)
		case w.Outcome == control.Refused && found:
			wrong.Add("refused and applied: %v, applied as %+v", w, rec)
		case found && rec.Sum != w.Sum:
			wrong.Add("changed on the way: %v, applied as %+v, sent %x", w, rec, w.Sum)
		}
	}
	for _, rec := range at {
		wrong.Add("applied and never sent: %+v", rec)
	}
	checkRealTime(&wrong, writes, applied)
	return wrong.Err()
}

// checkRealTime checks that a write has a larger index than every write that was acknowledged
// before it was sent.
func checkRealTime(wrong *suite.Findings, writes []write, applied []control.Record) {
	at := map[writeID]uint64{}
	for _, rec := range applied {
		at[writeID{rec.Client, rec.Seq}] = rec.Index
	}
	var acked []write
	for _, w := range writes {
		if w.Outcome == control.Acked {
			acked = append(acked, w)
		}
	}
	byStart := slices.Clone(writes)
	slices.SortFunc(byStart, func(a, b write) int { return cmp.Compare(a.Start, b.Start) })
	slices.SortFunc(acked, func(a, b write) int { return cmp.Compare(a.End, b.End) })
	var before write // the write with the largest index among those acknowledged so far
	for _, w := range byStart {
		for len(acked) > 0 && acked[0].End < w.Start {
			if acked[0].Index > before.Index {
				before = acked[0]
			}
			acked = acked[1:]
		}
		if index, found := at[writeID{w.Client, w.Seq}]; found && index <= before.Index {
			wrong.Add("order: %v has index %d, after %v", w, index, before)
		}
	}
}

// checkSame checks that two nodes have applied the same commands.
func checkSame(a, b string, x, y []control.Record) error {
	for i := range min(len(x), len(y)) {
		if x[i] != y[i] {
			return fmt.Errorf("%s and %s differ at command %d: %+v and %+v", a, b, i, x[i], y[i])
		}
	}
	if len(x) != len(y) {
		return fmt.Errorf("%s applied %d commands, %s %d", a, len(x), b, len(y))
	}
	return nil
}

// checkPrefix checks that the commands of a retired server are a prefix of those of a current
// server.
func checkPrefix(old, present string, x, y []control.Record) error {
	return checkSame(old, present, x, y[:min(len(x), len(y))])
}

// checkSequence checks that indexes rise and terms never fall in the commands that one node
// has applied.
func checkSequence(name string, recs []control.Record) error {
	for i := 1; i < len(recs); i++ {
		if recs[i].Index <= recs[i-1].Index || recs[i].Term < recs[i-1].Term {
			return fmt.Errorf("%s applied %+v and then %+v", name, recs[i-1], recs[i])
		}
	}
	return nil
}

// dump is the content of an idle node's log store.
type dump struct {
	node     string
	snapshot uint64 // index of its newest snapshot
	entries  []control.Entry
}

// checkLogs checks that two logs have the same entry at every index that both contain. All entries
// are committed by the time of this check. A difference is tolerated at an index that either node's
// snapshot covers, because hashicorp/raft keeps its old entries when it installs a snapshot, even
// entries that were never committed. The return value named dead counts the tolerated differences.
func checkLogs(a, b dump) (dead int, err error) {
	var wrong suite.Findings
	at := map[uint64]control.Entry{}
	for _, e := range a.entries {
		at[e.Index] = e
	}
	for _, e := range b.entries {
		other, both := at[e.Index]
		switch {
		case !both || e == other:
		case e.Index <= max(a.snapshot, b.snapshot):
			dead++
		default:
			wrong.Add("%s and %s differ at index %d: %+v and %+v", a.node, b.node, e.Index, other, e)
		}
	}
	return dead, wrong.Err()
}

// leaders records the leader of each term and the term of each node, from the statuses seen so
// far. The zero value is ready to use.
type leaders struct {
	of    map[uint64]string
	terms map[string]uint64
}

// errTermFell is wrapped by the error that see returns if a node's term has decreased.
var errTermFell = errors.New("a node's term has decreased")

// see records a status, and checks that each term has at most one leader and that no node's
// term decreases. isNew reports whether the status shows a leader that was not known yet.
func (l *leaders) see(st control.Status) (isNew bool, err error) {
	if l.of == nil {
		l.of, l.terms = map[uint64]string{}, map[string]uint64{}
	}
	before := l.terms[st.ID]
	l.terms[st.ID] = st.Term
	if st.Term < before {
		return false, fmt.Errorf("%w: %s went back from term %d to %d", errTermFell, st.ID, before, st.Term)
	}
	if st.State != "Leader" {
		return false, nil
	}
	switch who, known := l.of[st.Term]; {
	case !known:
		l.of[st.Term] = st.ID
		return true, nil
	case who != st.ID:
		return false, fmt.Errorf("two leaders of term %d: %s and %s", st.Term, who, st.ID)
	}
	return false, nil
}
