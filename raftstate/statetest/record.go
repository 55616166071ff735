package statetest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/raftstate/internal/inside"
)

// This file runs a service on a single state machine, to make a recording or to repeat one.

// recordedSteps is the number of entries in a recording.
const recordedSteps = 500

// firstTime is the time at which a run of random commands begins.
var firstTime = time.Date(2020, time.January, 1, 0, 0, 0, 0, time.UTC)

// checkAlone tests the service without a cluster. It records a run of random commands, and checks
// that the service repeats both that recording and those of earlier versions in dir. It returns the
// new recording.
func (s *service) checkAlone(t *testing.T, dir string) (*recording, error) {
	current, err := s.record()
	if err != nil {
		return nil, err
	}
	synctest.Test(t, func(*testing.T) { err = s.repeat(current) }) // The bubble has another clock.
	if err != nil {
		return nil, fmt.Errorf("a command is not deterministic, so look for clocks, random numbers, global variables and Go maps: %w", err)
	}
	return current, s.checkRecordings(dir)
}

// record runs random commands on one state machine, and returns them with their effects. It fails
// if one of the service's commands has never succeeded.
func (s *service) record() (*recording, error) {
	r := &recording{Version: s.version, Commands: s.Commands(), Fields: s.Fields()}
	f, rng := s.NewFSM(), rand.New(rand.NewPCG(1, 2))
	untried, causes := maps.Clone(r.Commands), map[error]bool{}
	now := firstTime
	for i := range uint64(recordedSteps) {
		name, entry, err := s.draw(rng, f, i)
		if err != nil {
			return nil, err
		}
		if cause := causeOf(f.Try(entry)); causes[cause] {
			return nil, fmt.Errorf("the command %q returns the shared error %q, which callers cannot match: "+
				"declare it with raftstate.NewRejection, or wrap it with %%v", name, cause)
		} else if cause != nil {
			causes[cause] = true
		}
		now = now.Add(drawPause(rng))
		done, err := take(f, i+1, step{Time: now, Entry: string(entry)})
		if err != nil {
			return nil, err
		}
		if done.Result != "" {
			delete(untried, name)
		}
		r.Steps = append(r.Steps, done)
	}
	if len(untried) > 0 {
		return nil, fmt.Errorf("the commands %q have never succeeded in %d steps: let the function next return them with valid arguments",
			slices.Sorted(maps.Keys(untried)), recordedSteps)
	}
	return r, nil
}

// causeOf returns the innermost error of err if that is a pointer, and nil otherwise. If two runs
// return the same pointer, it is a variable that the service means callers to match.
func causeOf(err error) error {
	for errors.Unwrap(err) != nil {
		err = errors.Unwrap(err)
	}
	if v := reflect.ValueOf(err); v.Kind() != reflect.Pointer {
		return nil
	}
	return err
}

// drawPause returns the time between two entries. It is usually short, and sometimes negative.
func drawPause(rng *rand.Rand) time.Duration {
	scales := []time.Duration{-time.Millisecond, time.Millisecond, time.Millisecond, time.Millisecond, time.Second, time.Minute}
	return time.Duration(rng.IntN(1000)) * scales[rng.IntN(len(scales))]
}

// repeat applies the entries of a recording, and fails at the first that has another effect.
func (s *service) repeat(r *recording) error {
	f := s.NewFSM()
	for i, want := range r.Steps {
		switch got, err := take(f, uint64(i+1), want); {
		case err != nil:
			return err
		case got.Result != want.Result:
			return fmt.Errorf("the entry %s had the result %s, and now has %s", want.Entry, cmp.Or(want.Result, "none"), cmp.Or(got.Result, "none"))
		case slices.ContainsFunc(want.Rejections, func(name string) bool { return !slices.Contains(got.Rejections, name) }):
			return fmt.Errorf("the entry %s was rejected as %q, and now is as %q", want.Entry, want.Rejections, got.Rejections)
		case got.Digest != want.Digest:
			return fmt.Errorf("the entry %s now leads to another state, or to other timers", want.Entry)
		}
	}
	return nil
}

// take applies the log entry of s to f, at the given index, and returns s with the entry's outcome
// and the digest of the resulting state.
func take(f inside.FSM, index uint64, s step) (step, error) {
	response := f.Apply(&raft.Log{Index: index, Term: 1, AppendedAt: s.Time, Data: []byte(s.Entry)})
	if err := checkResponse([]byte(s.Entry), response); err != nil {
		return s, err
	}
	_, sum := f.Digest()
	digest, err := sum(context.Background())
	s.Outcome, s.Digest = f.Outcome(response), fmt.Sprintf("%.4x", digest)
	return s, err
}
