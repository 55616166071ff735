package raftstate

import (
	"crypto/sha256"
	"time"
)

// An entryApplier applies one log entry to a private copy of the replicated data. It is
// deterministic, and touches nothing but that copy.
type entryApplier[S any] struct {
	machine    *Machine[S]
	replicated *image[S] // The private copy, which no reader sees yet.
	entry      *entry
	index      uint64    // The entry's log index.
	appendedAt time.Time // The time at which the leader appended the entry.

	timerChanges []timerChange // The entry's changes to replicated.Timers, in order.
}

// apply applies the log entry of a timer or a call to a.replicated, a private copy that must be
// dropped after a panic. The response is the command's *outcome, a refusal to run a call that may
// be a duplicate, or nil for a timer that ran no command of the service.
func (a *entryApplier[S]) apply() (response any, _ *panicError) {
	// The index goes back only if the data was restored from a snapshot of a longer log. Calls, the
	// table that detects duplicate calls, remembers up to which index it has dropped records, and
	// refuses any unknown call that began below that index. With an index from the longer log it
	// would refuse all new calls, so lower its indexes.
	if a.index <= a.replicated.Index {
		a.replicated.Calls.capIndexes(a.index)
	}
	a.replicated.Index = a.index
	if a.entry.Timer != "" {
		return a.fireTimer()
	}
	if response := a.replicated.Calls.responseIfDuplicate(&a.entry.envelope, a.index); response != nil {
		return response, nil
	}
	result, panicErr := a.applyCall()
	if panicErr == nil {
		a.replicated.Calls.recordOutcome(&a.entry.envelope, a.index, result)
	}
	return result, panicErr
}

// fireTimer removes the timer that the entry fires, and runs its command. It ignores the entry
// unless that timer is still pending: two leaders may both have proposed the entry, and a command
// may have replaced or cancelled the timer since.
func (a *entryApplier[S]) fireTimer() (response any, _ *panicError) {
	e := a.entry
	// A timer is identified by Set, the index of the entry that set it, and by its encoded command.
	if t := a.replicated.Timers.tree.Get(e.Timer); t == nil || t.Set != e.Set || t.Body != string(e.body) {
		return nil, nil
	}
	a.changeTimer(timerChange{name: e.Timer})
	// This built-in command deletes an expired key of CallOnce.
	if e.command == expireKeyCommand {
		a.replicated.Keys.Delete(e.input.String())
		return nil, nil
	}
	return a.runCommand()
}

// applyCall runs the command of a new call, unless the call repeats an idempotency key of CallOnce.
// A repeated key gets the first call's outcome, or ErrKeyReused if the commands differ. A new key
// is stored with the outcome, and with a timer that deletes the key after e.Keep.
func (a *entryApplier[S]) applyCall() (*outcome, *panicError) {
	e := a.entry
	if e.Key == "" {
		return a.runCommand()
	}
	sum := sha256.Sum256(e.body)
	hash := [16]byte(sum[:])
	if first := a.replicated.Keys.tree.Get(e.Key); first != nil {
		if first.Hash != hash {
			return newRejectedOutcome(ErrKeyReused), nil
		}
		return &first.Outcome, nil
	}
	result, panicErr := a.runCommand()
	if panicErr == nil {
		a.replicated.Keys.setWithoutCopy(e.Key, &keyRecord{hash, *result})
		body := expireKeyCommand.encodeBody(addressableValue(&e.Key))
		a.changeTimer(timerChange{keyExpiryPrefix + e.Key, newTimer(a.index, a.appendedAt, e.Keep, body)})
	}
	return result, panicErr
}

// runCommand runs the entry's command as a transaction. On success it stores the new state, version
// and timers in a.replicated, and returns the encoded result. Otherwise it stores nothing, and
// returns the command's error as a rejected outcome, or the command's panic.
func (a *entryApplier[S]) runCommand() (*outcome, *panicError) {
	command := a.entry.command
	run, panicErr := a.machine.runOnCopy(a.replicated, command, a.entry.input, a.index, a.appendedAt)
	if panicErr != nil {
		return nil, panicErr
	}
	if run.rejectedOutcome != nil {
		return run.rejectedOutcome, nil
	}
	a.replicated.State, a.replicated.Version = deepCopy(a.machine.stateCodec, run.state), run.tx.privateVersion
	for _, change := range run.tx.timerChanges {
		a.changeTimer(change)
	}
	var e encoder
	e.writeValue(command.resultCodec, deepCopyReflected(command.resultCodec, run.result))
	return &outcome{Value: string(e.buf)}, nil
}

// changeTimer sets a replicated timer, or cancels it if change.timer is nil. The change is also
// kept in a.timerChanges, from which the server later updates its own deadlines.
func (a *entryApplier[S]) changeTimer(change timerChange) {
	if change.timer == nil {
		a.replicated.Timers.Delete(change.name)
	} else {
		a.replicated.Timers.setWithoutCopy(change.name, change.timer)
	}
	a.timerChanges = append(a.timerChanges, change)
}
