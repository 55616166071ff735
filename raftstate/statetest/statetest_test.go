package statetest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftstate"
)

type (
	counter  struct{ N int64 }
	renamed  struct{ M int64 }
	extended struct {
		M     int64 `raftstate:"N"`
		Extra raftstate.Map[string, bool]
	}
)

// A command runs the function that the test has stored in behaviour.
type (
	command[S any] struct{ Odd bool }
	wider          struct {
		Odd bool
		Fee int64
	}
	other struct{}
)

var (
	behaviour func(n *int64, isOdd bool, tx *raftstate.Tx) error
	errOdd    = raftstate.NewRejection("odd", "the command is odd")
)

func (c command[S]) Apply(s *S, tx *raftstate.Tx) (S, error) {
	var n *int64
	switch s := any(s).(type) {
	case *counter:
		n = &s.N
	case *renamed:
		n = &s.M
	case *extended:
		n = &s.M
	}
	err := behaviour(n, c.Odd, tx)
	return *s, err
}

func (wider) Apply(s *counter, _ *raftstate.Tx) (counter, error) { return *s, nil }
func (other) Apply(*counter, *raftstate.Tx) (bool, error)        { return true, nil }

// adding returns a behaviour that adds step, and rejects odd commands with err.
func adding(step int64, err error) func(*int64, bool, *raftstate.Tx) error {
	return func(n *int64, isOdd bool, _ *raftstate.Tx) error {
		if *n += step; isOdd {
			return fmt.Errorf("at %d: %w", *n, err)
		}
		return nil
	}
}

func serviceOf[S any](versions ...raftstate.Commands) *service {
	return newService(raftstate.New[S]("counter", versions...), func(rng *rand.Rand, _ S) any {
		var all []any
		for _, commands := range versions {
			for _, name := range []string{"add", "other"} {
				if commands[name] != nil {
					all = append(all, commands[name])
				}
			}
		}
		chosen := all[rng.IntN(len(all))]
		if _, ok := chosen.(command[S]); ok {
			return command[S]{Odd: rng.IntN(2) == 1}
		}
		return chosen
	})
}

func TestMistakes(t *testing.T) {
	need.Slow(t)
	type list = raftstate.Commands
	dir, released, usual := t.TempDir(), list{"add": command[counter]{}}, adding(1, errOdd)
	behaviour = usual
	Check(t, raftstate.New[counter]("counter", released), dir, func(rng *rand.Rand, _ counter) any { return command[counter]{rng.IntN(2) == 1} })
	same := serviceOf[counter](released)
	for name, c := range map[string]struct {
		service   *service
		behaviour func(*int64, bool, *raftstate.Tx) error
		want      string
	}{
		"no change":            {same, usual, ""},
		"a new version":        {serviceOf[counter](released, list{"other": other{}}), usual, ""},
		"a tag and a field":    {serviceOf[extended](list{"add": command[extended]{}}), usual, "without a new version"},
		"a versioned field":    {serviceOf[extended](list{"add": command[extended]{}}, nil), usual, ""},
		"a reworded rejection": {same, adding(1, raftstate.NewRejection("odd", "new text")), ""},
		"a renamed rejection":  {same, adding(1, raftstate.NewRejection("uneven", "text")), `was rejected as ["odd"]`},
		"an undeclared error":  {same, adding(1, errors.New("odd")), "declare it with raftstate.NewRejection"},
		"a changed command":    {same, adding(2, errOdd), "the behaviour of a command has changed"},
		"a changed timer": {same, func(n *int64, isOdd bool, tx *raftstate.Tx) error {
			tx.After("t", time.Second, command[counter]{})
			return usual(n, isOdd, tx)
		}, "other timers"},
		"a new lease": {same, func(n *int64, isOdd bool, tx *raftstate.Tx) error {
			tx.Lease("t", time.Second, command[counter]{})
			return usual(n, isOdd, tx)
		}, "other timers"},
		"a wider command":    {serviceOf[counter](list{"add": wider{}}), usual, `the fields of the command "add" have changed`},
		"a removed command":  {serviceOf[counter](list{"other": other{}}), usual, `"add" was removed`},
		"a moved command":    {serviceOf[counter](nil, released), usual, `"add" has moved`},
		"an ungated command": {serviceOf[counter](list{"add": command[counter]{}, "other": other{}}), usual, "without a new version"},
		"a renamed field":    {serviceOf[renamed](list{"add": command[renamed]{}}), usual, `"state.N int64" was removed`},
		"an untried command": {serviceOf[counter](released, list{"unused": other{}}), usual, `["unused"] have never succeeded`},
		"only rejections":    {same, func(*int64, bool, *raftstate.Tx) error { return errOdd }, "never succeeded"},
		"a panic":            {same, func(*int64, bool, *raftstate.Tx) error { panic("a bug") }, "has panicked: a bug"},
		"a clock":            {same, func(n *int64, _ bool, _ *raftstate.Tx) error { *n = int64(time.Now().Year()); return nil }, "not deterministic"},
		"a Go map": {same, func(n *int64, _ bool, _ *raftstate.Tx) error {
			for *n = range map[int64]bool{1: true, 2: true} {
			}
			return nil
		}, "not deterministic"},
	} {
		behaviour = c.behaviour
		if _, err := c.service.checkAlone(t, dir); (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s: got %v, want %q", name, err, c.want)
		}
	}

	behaviour = usual
	if err := os.WriteFile(filepath.Join(dir, "v0.json"), []byte("{}"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := same.checkAlone(t, dir); !strings.Contains(fmt.Sprint(err), "is not a recording") {
		t.Errorf("an empty recording gave %v", err)
	}
}
