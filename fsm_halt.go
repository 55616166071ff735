package raft

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/hashicorp/raft/internal/halt"
)

// This file handles a state machine that cannot continue, because it has returned Halt or has panicked.

// Halt returns the response by which Apply or ApplyBatch reports that it could not apply an entry, for instance because
// its database has failed. The entry must have had no effect, and the FSM must apply no later one. The node then stops,
// and [Raft.Err] wraps cause. No read or snapshot includes the entry, and the next start applies it again.
//
// If the result of ApplyBatch contains a Halt, no entry of the batch is reported as applied, whatever the result's length. A
// [DurableFSM] may keep the changes of the entries that came before the failed one.
//
// The entry is committed, so its caller gets an error that matches [ErrRaftShutdown] and not [ErrNoEffect]. For a command
// that every server rejects alike, return an ordinary response: a Halt would stop them all.
func Halt(cause error) any {
	return &halt.Response{Cause: cmp.Or(cause, errors.New("the FSM has called Halt with a nil cause"))}
}

// haltError says at which entry the FSM has halted.
type haltError struct {
	index uint64
	cause error
}

func (e *haltError) Error() string {
	return fmt.Sprintf("the FSM has halted at entry %d: %v", e.index, e.cause)
}

func (e *haltError) Unwrap() error { return e.cause }

// checkHalt returns a haltError if the response to the entry at index is a Halt.
func checkHalt(response any, index uint64) error {
	if h, ok := response.(*halt.Response); ok {
		return &haltError{index, h.Cause}
	}
	return nil
}

// errorForCallers returns the error that a task's futures get when the task fails with err. The result does not wrap the
// cause of a Halt, because that cause could match any sentinel error, even ErrNoEffect.
func errorForCallers(err error) error {
	if h, ok := err.(*haltError); ok {
		return fmt.Errorf("%w: the command may take effect on other servers, but on this server %s", ErrRaftShutdown, h.Error())
	}
	return err
}

type digestTask struct{}

// namePanic must be deferred. It catches a panic of the FSM, logs it, and panics again with the server's ID, group and
// current task added. task is one of the runner's tasks, a digestTask, or the entryID of a snapshot that is being persisted.
func (f *fsmRunner) namePanic(task any) {
	v := recover()
	if v == nil {
		return
	}
	var during string
	switch t := task.(type) {
	case applyRange:
		if during = fmt.Sprintf("applying entry %d", f.calling.hi); f.calling.lo < f.calling.hi {
			during = fmt.Sprintf("applying a batch of the entries %d to %d", f.calling.lo, f.calling.hi)
		}
	case *restoreJob:
		during = "restoring the snapshot " + t.snapshot
	case entryID:
		during = fmt.Sprintf("persisting its snapshot of entry %d", t.index)
	case digestTask:
		during = "computing a digest"
	default:
		during = fmt.Sprintf("taking a snapshot after entry %d", f.applied.Load())
	}
	err := fmt.Errorf("raft: the FSM of %s has panicked while %s: %v", f.owner, during, v)
	f.logger.Error("the FSM has panicked", "error", err)
	panic(err)
}

// fullName returns the server's ID, with its group if it has one.
func (c *Config) fullName() string {
	if c.Group == "" {
		return fmt.Sprintf("server %q", c.LocalID)
	}
	return fmt.Sprintf("server %q in group %q", c.LocalID, c.Group)
}
