package fuzzy

import (
	"fmt"
	"math"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/hashicorp/raft/testing/rafttest"
)

// searchLimit is how long, in real time, the linearizability check of one key's operations may
// take.
const searchLimit = time.Second

// searches holds the statistics of the linearizability checks. Each check covers the history of one
// key.
type searches struct {
	Histories  int // each history covers one key
	Operations int
	GaveUp     int // histories on which the search took too long
}

func (s *searches) add(o searches) {
	s.Histories += o.Histories
	s.Operations += o.Operations
	s.GaveUp += o.GaveUp
}

// input is an operation on one key: a command or a read.
type input struct {
	command
	read bool
}

// output is the result that a client got. known is false if the operation's outcome is
// unknown.
type output struct {
	value string
	known bool
}

// register is porcupine's model of one key.
var register = porcupine.Model{
	Init: func() any { return "" },
	Step: func(state, in, out any) (bool, any) {
		before, i, o := state.(string), in.(input), out.(output)
		if i.read {
			return o.value == before, before
		}
		return !o.known || o.value == i.response(before), i.apply(before)
	},
	DescribeOperation: func(in, out any) string { return fmt.Sprintf("%v -> %v", in, out) },
}

// search checks with porcupine that the operations on each key are linearizable. Porcupine sees
// only calls and returns, and knows nothing of the log.
//
// Refused operations and failed reads are left out. A write of unknown outcome has no return time,
// so it may take effect at any time. That also covers a write that never took effect: porcupine can
// order it after all other operations.
func search(ops []rafttest.Operation) (done searches, err error) {
	byKey := map[string][]porcupine.Operation{}
	for i := range ops {
		if key, op, ok := toSearch(&ops[i]); ok {
			byKey[key] = append(byKey[key], op)
		}
	}
	for key, history := range byKey {
		done.Histories++
		done.Operations += len(history)
		switch porcupine.CheckOperationsTimeout(register, history, searchLimit) {
		case porcupine.Illegal:
			return done, &rafttest.Violation{
				Property: "porcupine finds no order",
				Detail:   fmt.Sprintf("of the %d operations on %s", len(history), key),
			}
		case porcupine.Unknown:
			done.GaveUp++
		}
	}
	return done, nil
}

func toSearch(op *rafttest.Operation) (key string, p porcupine.Operation, ok bool) {
	p = porcupine.Operation{ClientId: op.Client, Call: int64(op.Call), Return: int64(op.Return)}
	known := op.Outcome == rafttest.Done
	if op.Outcome == rafttest.Refused || op.Kind == rafttest.Read && !known {
		return "", p, false
	}
	value, _ := op.Result.(string)
	p.Output = output{value, known}
	if op.Kind == rafttest.Read {
		key = op.Query.(string)
		p.Input = input{read: true}
		return key, p, true
	}
	c := parseCommand(op.Command)
	p.Input = input{command: c}
	if !known {
		p.Return = math.MaxInt64
	}
	return c.key, p, true
}
