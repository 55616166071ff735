package raftstate

import (
	"crypto/sha256"
	"time"
)

// An entryApplier applies one log entry to a private copy of the replicated data. It is
// deterministic, and touches nothing but that copy.
type entryApplier[S any] struct {
	machine *Machine[S]
	image   *image[S] // An unpublished copy.
	entry   *entry
	index   uint64
	time    time.Time

	timerChanges []timerChange // The changes that the entry has made to image.Timers, in order.
}

// apply applies the log entry of a timer or a call to a.image, a private copy of the replicated
// data. It returns the entry's response: an *outcome, a refusal of a call that may be a duplicate,
// or nil for a timer that ran no command of the service. After a panic the image must be dropped.
func (a *entryApplier[S]) apply() (response any, _ *panicError) {
	// After a restore, the log may continue below the indexes that the snapshot records for past
	// calls. Lower those indexes, or else new calls would be refused as possible duplicates.
	if a.index <= a.image.Index {
		a.image.Calls.capIndexes(a.index)
	}
	a.image.Index = a.index
	if a.entry.Timer != "" {
		return a.fireTimer()
	}
	// A duplicate gets the recorded outcome or a refusal, and does not run.
	if response := a.image.Calls.lookUp(&a.entry.envelope, a.index); response != nil {
		return response, nil
	}
	result, failure := a.applyCall()
	if failure == nil {
		a.image.Calls.record(&a.entry.envelope, a.index, result)
	}
	return result, failure
}

// fireTimer removes the timer that the entry fires, and runs its command. It ignores the entry
// unless that timer is still pending: two leaders may both have proposed the entry, and a command
// may have replaced or cancelled the timer since.
func (a *entryApplier[S]) fireTimer() (response any, _ *panicError) {
	e := a.entry
	// Set, the log index that has set the timer, and the encoded command identify the timer.
	if t := a.image.Timers.tree.Get(e.Timer); t == nil || t.Set != e.Set || t.Body != string(e.body) {
		return nil, nil
	}
	a.changeTimer(timerChange{name: e.Timer})
	// This built-in command deletes an expired key of CallOnce.
	if e.command == expireKeyCommand {
		a.image.Keys.Delete(e.input.String())
		return nil, nil
	}
	return a.runCommand()
}

// applyCall runs the command of a call that the servers have not seen before. If the call has a key
// of CallOnce that is known, it returns the first call's outcome instead, or ErrKeyReused for
// another command. A new key is recorded, with a timer that forgets it.
func (a *entryApplier[S]) applyCall() (*outcome, *panicError) {
	e := a.entry
	if e.Key == "" {
		return a.runCommand()
	}
	sum := sha256.Sum256(e.body)
	hash := [16]byte(sum[:])
	if first := a.image.Keys.tree.Get(e.Key); first != nil {
		if first.Hash != hash {
			return rejectionOf(ErrKeyReused), nil
		}
		return &first.Outcome, nil
	}
	result, failure := a.runCommand()
	if failure == nil {
		a.image.Keys.setWithoutCopy(e.Key, &keyRecord{hash, *result})
		body := expireKeyCommand.encodeBody(valueAt(&e.Key))
		a.changeTimer(timerChange{keyExpiryPrefix + e.Key, newTimer(a.index, a.time, e.Keep, body)})
	}
	return result, failure
}

// runCommand runs the entry's command as a transaction. If the command succeeds, runCommand stores
// the new state, version and timers in a.image, the replicated data, and returns the encoded
// result. Otherwise it stores nothing, and returns the command's error as an outcome, or its panic.
func (a *entryApplier[S]) runCommand() (*outcome, *panicError) {
	command := a.entry.command
	t, failure := a.machine.runOnCopy(a.image, command, a.entry.input, a.index, a.time)
	if failure != nil {
		return nil, failure
	}
	if t.rejection != nil {
		return t.rejection, nil
	}
	a.image.State, a.image.Version = copyOf(a.machine.state, t.state), t.tx.version
	for _, change := range t.tx.timerChanges {
		a.changeTimer(change)
	}
	var e encoder
	e.value(command.result, copyAny(command.result, t.result))
	return &outcome{Value: string(e.buf)}, nil
}

// changeTimer sets or cancels a replicated timer, and records the change for this server's
// schedule.
func (a *entryApplier[S]) changeTimer(change timerChange) {
	if change.timer == nil {
		a.image.Timers.Delete(change.name)
	} else {
		a.image.Timers.setWithoutCopy(change.name, change.timer)
	}
	a.timerChanges = append(a.timerChanges, change)
}
