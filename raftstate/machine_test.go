package raftstate

import (
	"errors"
	"fmt"
	"math/big"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// defineState returns a function that checks, as New does, a state with a field of the type T. It
// avoids New and Map, because each instance of these takes the compiler most of a second.
func defineState[T any]() func() {
	return func() {
		if _, err := buildCodec(reflect.TypeFor[struct{ Rows [][]struct{ Field T } }](), "the state", nil); err != nil {
			panic(fmt.Errorf("raftstate: %w", err))
		}
	}
}

type (
	byPointer  struct{}
	stateCopy  struct{}
	withoutTx  struct{}
	intResult  struct{}
	intInput   struct{ Count int }
	otherState struct{}
)

func (*byPointer) Apply(*bank, *Tx) (bool, error)  { return false, nil }
func (stateCopy) Apply(bank, *Tx) (bool, error)    { return false, nil }
func (withoutTx) Apply(*bank) (bool, error)        { return false, nil }
func (intResult) Apply(*bank, *Tx) (int, error)    { return 0, nil }
func (intInput) Apply(*bank, *Tx) (bool, error)    { return false, nil }
func (otherState) Apply(*int64, *Tx) (bool, error) { return false, nil }

// New refuses each mistake with its place and with advice.
func TestMistakesInNew(t *testing.T) {
	type tree struct{ Children Map[int64, []tree] }
	type twice struct {
		A int64
		B int64 `raftstate:"A"`
	}
	type skipped struct {
		A int64 `raftstate:"-"`
	}
	type row struct{ Field int }
	type rows = struct{ Rows Map[string, []row] }
	type instant time.Time
	type table Map[string, bool]
	commands := func(versions ...Commands) func() { return func() { New[bank]("test", versions...) } }
	const path = "the state.Rows[][].Field"
	for _, c := range []struct {
		define        func()
		place, advice string
	}{
		{func() { New[rows]("test") }, path + " has the type int", "use int64"},
		{defineState[[2]uint](), path + "[] has the type uint", "use int64"},
		{defineState[uintptr](), path, "use int64"},
		{defineState[time.Month](), path, "use int64"},
		{defineState[Map[int, bool]](), "the key of " + path, "use int64"},
		{defineState[Map[float64, bool]](), "the key of " + path, "use a string or int64"},
		{defineState[map[string]bool](), path, "use a raftstate.Map"},
		{defineState[*int64](), path, "use the value itself"},
		{defineState[struct{ *Map[string, bool] }](), path + ".Map", "use the value itself"},
		{defineState[any](), path, "use a concrete type"},
		{defineState[error](), path, "use a concrete type"},
		{defineState[chan bool](), path, "keep it outside"},
		{defineState[func()](), path, "keep it outside"},
		{defineState[complex128](), path, "use two floats"},
		{defineState[big.Int](), path, "as a string"},
		{defineState[struct{ count int64 }](), "count is unexported", "export the field"},
		{defineState[struct{ sync.Mutex }](), path + ".Mutex", "use plain values"},
		{defineState[instant](), path, "use time.Time itself"},
		{defineState[table](), path, "use raftstate.Map itself"},
		{defineState[tree](), path + ".Children[][]", "refer to them by key"},
		{defineState[twice](), path, "rename the newer one"},
		{defineState[skipped](), path + ".A", "every field is stored"},
		{func() { New[*bank]("test") }, "the state has the type *raftstate.bank", "use the value itself"},
		{func() { New[bank]("") }, "service", "empty"},
		{commands(Commands{"": add{}}), "raftstate.add", "empty"},
		{commands(Commands{"a": nil}), `"a"`, "pass a value"},
		{commands(Commands{"a": &add{}}), `"a"`, "pass a raftstate.add"},
		{commands(Commands{"a": byPointer{}}), `"a"`, "value receiver"},
		{commands(Commands{"a": stateCopy{}}), `"a"`, "Apply(*raftstate.bank, *raftstate.Tx) (Result, error)"},
		{commands(Commands{"a": withoutTx{}}), `"a"`, "Apply(*raftstate.bank, "},
		{commands(Commands{"a": otherState{}}), `"a"`, "Apply(*raftstate.bank, "},
		{commands(Commands{"a": intResult{}}), "the result of raftstate.intResult", "use int64"},
		{commands(Commands{"a": intInput{}}), "raftstate.intInput.Count", "use int64"},
		{commands(Commands{"a": add{}, "b": add{}}), `"a" and "b"`, "its own type"},
		{commands(Commands{"a": add{}}, Commands{"a": add{}, "b": note{}}), `"a"`, "only new commands"},
		{func() { _ = NewRejection("", "text") }, "rejection", "empty"},
	} {
		mentions(t, panicOf(c.define), "raftstate: ", c.place, c.advice)
	}
	same(t, panicOf(defineState[struct{ Map[string, time.Duration] }]()), nil)
}

// A call with a mistake fails without effect, and without harm to the servers.
func TestMistakesInCalls(t *testing.T) {
	m := New[bank]("bank", Commands{"add": add{}, "plan": plan{}, "note": note{}}, Commands{"divide": divide{}}).BeginWith(nil)
	runCluster(t, m, 1, func(t *testing.T, c *cluster[bank]) {
		ctx, r := c.context(), c.at(0)
		errOf := func(_ any, err error) error { return err }
		for want, err := range map[string]error{
			"list it in the Commands":       errOf(Call(ctx, r, cancel{})),
			"pass the value":                errOf(Call(ctx, r, &add{})),
			"<nil> is not a command":        errOf(Call[bank, bool](ctx, r, nil)),
			"needs 1 to 1024":               errOf(CallOnce(ctx, r, "", time.Hour, add{1})),
			"has 1025 bytes":                errOf(CallOnce(ctx, r, strings.Repeat("k", 1025), time.Hour, add{1})),
			"for which clients retry":       errOf(CallOnce(ctx, r, "k", 0, add{1})),
			"fail is not a command":         errOf(Call(ctx, r, plan{Fail: fail{"x"}})),
			"which needs version 1":         errOf(Call(ctx, r, plan{Divide: true})),
			"keep the data in the state, a": errOf(Call(ctx, r, plan{Note: note{strings.Repeat("x", maxTimerSize)}})),
		} {
			mentions(t, err, want)
			same(t, errors.Is(err, raft.ErrNoEffect), true)
		}
		same(t, mustCall(c, 0, add{1}), int64(1))
	})
}

// A test of a service can run a command without a server.
func TestOwnTx(t *testing.T) {
	_, errPlan := plan{Add: add{1}}.Apply(new(bank), &Tx{Index: 7})
	_, errCancel := cancel{}.Apply(new(bank), &Tx{Index: 8})
	must(t, errors.Join(errPlan, errCancel))
}
