package rafttest

import (
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/internal/conformance"
)

// OperationKind distinguishes writes from reads.
type OperationKind int

const (
	// Write is a command submitted with [raft.Raft.ApplyLog] or [raft.Raft.Propose].
	Write OperationKind = iota

	// Read is a query of one server's FSM, made after a call such as ReadIndex has made the read
	// linearizable.
	Read
)

// String returns "write" or "read".
func (k OperationKind) String() string {
	if k == Read {
		return "read"
	}
	return "write"
}

// Outcome is a client's knowledge of whether its operation took effect.
type Outcome int

const (
	// Unknown means that the operation may have taken effect, or may do so later. It is also the
	// outcome of a call that has not returned.
	Unknown Outcome = iota

	// Done means that the operation took effect between its call and its return.
	Done

	// Refused means that the operation had no effect and never will. For a read it only means that
	// there is no result.
	Refused
)

// String returns the name of the constant in lower case.
func (o Outcome) String() string {
	switch o {
	case Done:
		return "done"
	case Refused:
		return "refused"
	default:
		return "unknown"
	}
}

// OutcomeOf classifies the error of [raft.Raft.Apply] or a similar call. The result says whether
// the command took effect, had no effect, or has an unknown outcome.
func OutcomeOf(err error) Outcome {
	switch err {
	case nil:
		return Done
	case raft.ErrNotLeader, raft.ErrLeadershipTransferInProgress, raft.ErrEnqueueTimeout, raft.ErrEntryTooLarge:
		return Refused
	}
	if errors.Is(err, raft.ErrNoEffect) {
		return Refused
	}
	return Unknown
}

// Operation is one call of a client to a cluster.
type Operation struct {
	// ID identifies the operation; it is nonzero and unique within a history. The log entry of a
	// write carries the ID, see [Operation.Extensions].
	ID uint64

	Client int
	Server raft.ServerID // the server that the client called
	Kind   OperationKind
	Via    string // how a read was made linearizable, for reports

	Command []byte // the command that a write submits
	Query   any    // the query that a read makes

	Outcome Outcome
	Err     error
	Result  any    // the response of the FSM to a write, or the result of a read
	Index   uint64 // the log index of a write whose outcome is Done

	// Call and Return are sequence numbers, from 1, in the total order of the history's calls and
	// returns. An operation precedes another if it returned before the other was called. Return is
	// 0 while the call is pending.
	Call, Return uint64

	// CalledAt and ReturnedAt are the times since the history began. They are only for reports:
	// they cannot order operations, because many operations may happen at the same virtual time.
	CalledAt, ReturnedAt time.Duration
}

// Extensions returns the value for [raft.Log].Extensions that ties a log entry to this operation.
func (o *Operation) Extensions() []byte { return binary.BigEndian.AppendUint64(nil, o.ID) }

// precedes reports whether o had returned when other was called.
func (o *Operation) precedes(other *Operation) bool {
	return o.Return != 0 && o.Return < other.Call
}

// String describes the operation in one line.
func (o *Operation) String() string {
	what := conformance.Shorten(o.Command)
	if o.Kind == Read {
		what = fmt.Sprintf("%v via %s", o.Query, o.Via)
	}
	s := fmt.Sprintf("#%d client %d at %s, %.3f", o.ID, o.Client, o.Server, o.CalledAt.Seconds())
	if o.Return != 0 {
		s += fmt.Sprintf("..%.3f", o.ReturnedAt.Seconds())
	}
	s += fmt.Sprintf(": %v %s: %v", o.Kind, what, o.Outcome)
	switch {
	case o.Outcome == Done && o.Kind == Write:
		s += fmt.Sprintf(" at %d, response %v", o.Index, o.Result)
	case o.Outcome == Done:
		s += fmt.Sprintf(", result %v", o.Result)
	case o.Err != nil:
		s += fmt.Sprintf(", %v", o.Err)
	}
	return s
}

// History collects operations in the order in which they are called and return. Its
// methods may be called from any goroutine.
type History struct {
	start time.Time

	mu    sync.Mutex
	stamp uint64
	ops   []*Operation
}

// NewHistory returns an empty history that begins now.
func NewHistory() *History { return &History{start: time.Now()} }

// Begin records a call that is about to be made, and sets its ID, Call and CalledAt. Change the
// returned operation only through End.
func (h *History) Begin(op Operation) *Operation {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.stamp++
	op.ID, op.Call, op.CalledAt = uint64(len(h.ops))+1, h.stamp, time.Since(h.start)
	h.ops = append(h.ops, &op)
	return &op
}

// End records that the call has returned. It calls finish, under the history's lock, to set the
// outcome and the result.
func (h *History) End(op *Operation, finish func(*Operation)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	finish(op)
	h.stamp++
	op.Return, op.ReturnedAt = h.stamp, time.Since(h.start)
}

// Operations returns a copy of the recorded operations, in the order of their calls.
func (h *History) Operations() []Operation {
	h.mu.Lock()
	defer h.mu.Unlock()
	ops := make([]Operation, len(h.ops))
	for i, op := range h.ops {
		ops[i] = *op
	}
	return ops
}
