package raftstate

import (
	"crypto/sha256"
	"time"
)

// A step applies one log entry to a private copy of the replicated data. It is deterministic, and
// touches nothing but that copy.
type step[S any] struct {
	machine *Machine[S]
	image   *image[S] // An unpublished copy.
	entry   *entry
	index   uint64
	time    time.Time

	timers []timerChange // The changes that the step has made to image.Timers, in order.
}

// apply applies the log entry of a timer or a call to s.image, a private copy of the replicated
// data. It returns the entry's response: an *outcome, a refusal of a call that may be a duplicate,
// or nil for a timer that ran no command of the service. After a panic the image must be dropped.
func (s *step[S]) apply() (response any, _ *panicError) {
	// After a restore, the log may continue below the indexes that the snapshot records for past
	// calls. Lower those indexes, or else new calls would be refused as possible duplicates.
	if s.index <= s.image.Index {
		s.image.Calls.rewind(s.index)
	}
	s.image.Index = s.index
	if s.entry.Timer != "" {
		return s.fireTimer()
	}
	// A duplicate gets the recorded outcome or a refusal, and does not run.
	if response := s.image.Calls.lookUp(&s.entry.envelope, s.index); response != nil {
		return response, nil
	}
	result, failure := s.call()
	if failure == nil {
		s.image.Calls.record(&s.entry.envelope, s.index, result)
	}
	return result, failure
}

// fireTimer removes the timer that the entry fires, and runs its command. It ignores the entry
// unless that timer is still pending: two leaders may both have proposed the entry, and a command
// may have replaced or cancelled the timer since.
func (s *step[S]) fireTimer() (response any, _ *panicError) {
	e := s.entry
	// Set, the log index that has set the timer, and the encoded command identify the timer.
	if t := s.image.Timers.tree.Get(e.Timer); t == nil || t.Set != e.Set || t.Body != string(e.body) {
		return nil, nil
	}
	s.changeTimer(timerChange{name: e.Timer})
	// This built-in command deletes an expired key of CallOnce.
	if e.command == forgetKey {
		s.image.Keys.Delete(e.input.String())
		return nil, nil
	}
	// commit runs the command, and stores its changes unless it fails.
	return s.commit()
}

// call runs the command of a call that the servers have not seen before. If the call has a key of
// CallOnce that is known, it returns the first call's outcome instead, or ErrKeyReused for another
// command. A new key is recorded, with a timer that forgets it.
func (s *step[S]) call() (*outcome, *panicError) {
	e := s.entry
	if e.Key == "" {
		return s.commit()
	}
	sum := sha256.Sum256(e.body)
	hash := [16]byte(sum[:])
	if first := s.image.Keys.tree.Get(e.Key); first != nil {
		if first.Hash != hash {
			return rejectionOf(ErrKeyReused), nil
		}
		return &first.Outcome, nil
	}
	result, failure := s.commit()
	if failure == nil {
		s.image.Keys.put(e.Key, &keyRecord{hash, *result})
		body := forgetKey.encode(valueAt(&e.Key))
		s.changeTimer(timerChange{oncePrefix + e.Key, newTimer(s.index, s.time, e.Keep, body)})
	}
	return result, failure
}

// commit runs the entry's command as a transaction; the name does not refer to Raft's commit. If
// the command succeeds, commit stores the new state, version and timers in s.image, and returns the
// encoded result. Otherwise it stores nothing, and returns the command's error as an outcome, or
// its panic.
func (s *step[S]) commit() (*outcome, *panicError) {
	command := s.entry.command
	t, failure := s.machine.run(s.image, command, s.entry.input, s.index, s.time)
	if failure != nil {
		return nil, failure
	}
	if t.rejection != nil {
		return t.rejection, nil
	}
	s.image.State, s.image.Version = copyOf(s.machine.state, t.state), t.tx.version
	for _, change := range t.tx.timers {
		s.changeTimer(change)
	}
	var e encoder
	e.value(command.result, copyAny(command.result, t.result))
	return &outcome{Value: string(e.buf)}, nil
}

// changeTimer sets or cancels a replicated timer, and records the change for this server's
// schedule.
func (s *step[S]) changeTimer(change timerChange) {
	if change.timer == nil {
		s.image.Timers.Delete(change.name)
	} else {
		s.image.Timers.put(change.name, change.timer)
	}
	s.timers = append(s.timers, change)
}
