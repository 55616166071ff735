package main

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"net/url"
	"path/filepath"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/hashicorp/raft/testing/suites/internal/suite"
)

// The checks in this file are pure functions of the clients' history, so that unit tests can verify
// that each check detects a violation.

type kind string

const (
	put    kind = "put"
	get    kind = "get" // linearizable
	remove kind = "delete"
	// look is a local read on one node. It is made only while all nodes have the same state
	// and no client writes, so it must be linearizable too.
	look kind = "look"
)

// outcome is what a client knows of an operation.
type outcome string

const (
	done    outcome = "done"
	refused outcome = "refused" // the operation has no effect, now or later
	unknown outcome = "unknown" // the operation may take effect at any time, at most once
)

// op is an operation that a client asked for. Times are on the driver's clock.
type op struct {
	Client     int
	Kind       kind
	Key, Value string // the key, and the value written or read; "" for an absent key
	Node       string
	Start, End time.Duration // End is when the outcome was known
	Outcome    outcome
	Index      uint64 // the response's Kv-Index header; 0 if absent
	Error      string
}

func (o op) String() string {
	return fmt.Sprintf("%s %s %q of client %d by %s at %v..%v: %s, index %d %s", o.Kind, o.Key, o.Value,
		o.Client, o.Node, o.Start.Round(time.Millisecond), o.End.Round(time.Millisecond), o.Outcome, o.Index, o.Error)
}

func (o op) writes() bool { return o.Kind == put || o.Kind == remove }

// byKey groups the operations of a history by key.
func byKey(history []op) map[string][]op {
	keys := map[string][]op{}
	for _, o := range history {
		keys[o.Key] = append(keys[o.Key], o)
	}
	return keys
}

// register is porcupine's model of one key. Its state is the value last written, or "" if
// there is none.
var register = porcupine.Model{
	Init: func() any { return "" },
	Step: func(state, input, output any) (bool, any) {
		switch o := input.(op); o.Kind {
		case put:
			return true, o.Value
		case remove:
			return true, ""
		default:
			return output.(string) == state.(string), state
		}
	},
	DescribeOperation: func(input, output any) string {
		o := input.(op)
		return fmt.Sprintf("%s %q %s (%s)", o.Kind, o.Value, o.Outcome, o.Node)
	},
}

// operations converts the history of one key into porcupine's input. Failed reads are left out.
// Refused writes are left out too, so porcupine reports a violation if a read returns the value of
// such a write. A put of unknown outcome is left out if no read has returned its unique value,
// because keeping it would only slow the search.
func operations(history []op) []porcupine.Operation {
	seen := map[string]bool{}
	for _, o := range history {
		if !o.writes() && o.Outcome == done {
			seen[o.Value] = true
		}
	}
	var ops []porcupine.Operation
	for _, o := range history {
		end := int64(o.End)
		switch {
		case o.Outcome == done:
		case o.Outcome == refused || !o.writes() || o.Kind == put && !seen[o.Value]:
			continue
		default:
			end = math.MaxInt64
		}
		ops = append(ops, porcupine.Operation{ClientId: o.Client, Input: o, Output: o.Value, Call: int64(o.Start), Return: end})
	}
	return ops
}

// searchTimeout limits the linearizability search for one key. A timeout fails the run,
// because the key was not checked.
const searchTimeout = 30 * time.Second

// checkLinearizable checks that the history of one key is linearizable. If it is not, an HTML
// picture of the history is written to dir.
func checkLinearizable(key string, history []op, dir string) error {
	verdict, info := porcupine.CheckOperationsVerbose(register, operations(history), searchTimeout)
	switch verdict {
	case porcupine.Ok:
		return nil
	case porcupine.Unknown:
		return fmt.Errorf("key %s: no verdict within %v on %d operations", key, searchTimeout, len(history))
	}
	page := filepath.Join(dir, url.PathEscape(key)+".html")
	err := fmt.Errorf("key %s: its %d operations are not linearizable, see %s", key, len(history), page)
	return errors.Join(err, porcupine.VisualizePath(register, info, page))
}

// checkFinal checks the value that the final local reads returned for a key. That value must not be
// older than any acknowledged write. This check is weaker than checkLinearizable, but its error
// message names the lost write.
func checkFinal(history []op) error {
	var wrong suite.Findings
	byValue := map[string]op{}
	for _, o := range history {
		if o.Kind == put {
			byValue[o.Value] = o
		}
	}
	for _, last := range history {
		if last.Kind != look || last.Outcome != done {
			continue
		}
		source, known := byValue[last.Value]
		for _, w := range history {
			lost := w.Kind == put && w.Outcome == done && w.End < last.Start &&
				w.Value != last.Value && !overwritten(w, source, known, history)
			if lost {
				wrong.Add("acknowledged and lost: %v; %v", w, last)
			}
		}
	}
	return wrong.Err()
}

// overwritten reports whether a later operation may have legitimately replaced the value of the
// acknowledged put w. If known is true, source is the operation that set the key's final value, and
// no other operation is considered. If known is false, every deletion in history is considered.
func overwritten(w, source op, known bool, history []op) bool {
	if known {
		return source.Outcome == unknown || source.End >= w.Start
	}
	return slices.ContainsFunc(history, func(o op) bool {
		return o.Kind == remove && (o.Outcome == unknown || o.Outcome == done && o.End >= w.Start)
	})
}

// checkOrder checks the reported log indexes against real time, across all keys. If operation A was
// answered before operation B began, then B's index must be at least A's index. If B is a write,
// its index must be strictly larger. No two writes may share an index.
func checkOrder(history []op) error {
	var wrong suite.Findings
	var told []op
	writer := map[uint64]op{}
	for _, o := range history {
		if o.Outcome != done {
			continue
		}
		if o.writes() && o.Index == 0 { // only a read may have index 0, before the first write
			wrong.Add("no index: %v", o)
		}
		if other, twice := writer[o.Index]; twice && o.writes() {
			wrong.Add("one index twice: %v and %v", other, o)
		}
		if o.writes() {
			writer[o.Index] = o
		}
		told = append(told, o)
	}
	byStart := slices.SortedFunc(slices.Values(told), func(a, b op) int { return cmp.Compare(a.Start, b.Start) })
	slices.SortFunc(told, func(a, b op) int { return cmp.Compare(a.End, b.End) })
	var before op // the operation with the largest index among those answered so far
	for _, o := range byStart {
		for told[0].End < o.Start {
			if told[0].Index > before.Index {
				before = told[0]
			}
			told = told[1:]
		}
		if o.Index < before.Index || o.writes() && o.Index == before.Index {
			wrong.Add("order: %v after %v", o, before)
		}
	}
	return wrong.Err()
}
