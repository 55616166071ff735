package raftstate

import (
	"errors"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/raft/raftstate/internal/inside"
)

// This file implements the interfaces of package inside, for package statetest.

func init() {
	inside.Of = func(machine any) inside.Machine {
		return machine.(interface{ inside() inside.Machine }).inside()
	}
}

func (m *Machine[S]) inside() inside.Machine { return insideMachine[S]{m} }

// insideMachine gives package statetest access to the definition of a service.
type insideMachine[S any] struct{ *Machine[S] }

func (m insideMachine[S]) NewFSM() inside.FSM {
	return insideFSM[S]{newFSM(m.Machine, hclog.NewNullLogger())}
}

func (m insideMachine[S]) Commands() map[string]inside.Command {
	commands := map[string]inside.Command{}
	for name, t := range m.byName {
		commands[name] = inside.Command{Version: t.version, Fields: t.input.paths(name)}
	}
	return commands
}

func (m insideMachine[S]) Fields() []string {
	fields := m.state.paths(statePath)
	for _, name := range slices.Sorted(maps.Keys(m.byName)) {
		fields = append(fields, m.byName[name].result.paths(resultPath+name)...)
	}
	return fields
}

// insideFSM lets package statetest drive a service's state machine without a node.
type insideFSM[S any] struct{ *fsm[S] }

func (f insideFSM[S]) State() any { return copyOf(f.machine.state, f.current.Load().State) }

func (f insideFSM[S]) Call(command any, seq uint64) (string, []byte, error) {
	t, err := f.machine.typeOf(command)
	if err != nil {
		return "", nil, err
	}
	const inFlight = 64 // A call that this many others have overtaken counts as returned.
	env := envelope{From: "test", Seq: seq, Done: seq - min(seq, inFlight)}
	return t.name, f.machine.frame(t.encode(copyAny(t.input, reflect.ValueOf(command))), env), nil
}

func (f insideFSM[S]) Timer(choice int) (string, []byte) {
	timers := f.current.Load().Timers
	choice %= max(timers.Len(), 1)
	for name, t := range timers.tree.All {
		choice--
		if choice < 0 {
			d := scanner{unread: []byte(t.Body)}
			return string(d.quoted()), f.machine.timerEntry(name, t)
		}
	}
	return "", nil
}

func (f insideFSM[S]) Try(data []byte) error {
	e, err := f.machine.parse(data)
	if err != nil {
		return nil
	}
	img := &f.current.Load().image
	t, failure := f.machine.run(img, e.command, e.input, img.Index+1, time.Now())
	if failure != nil || t.err == nil || len(t.rejection.Reason.Names) > 0 {
		return nil
	}
	return t.err
}

func (f insideFSM[S]) FieldsInUse(command, result string) (map[string]bool, error) {
	var state encoder
	state.value(f.machine.state, valueAt(&f.current.Load().State))
	used := pathSet{}
	err := used.addEncoded(f.machine.state, statePath, state.buf)
	if result != "" {
		err = errors.Join(err, used.addEncoded(f.machine.byName[command].result, resultPath+command, []byte(result)))
	}
	return used, err
}

func (insideFSM[S]) Outcome(response any) inside.Outcome {
	result, ok := response.(*outcome)
	if !ok {
		return inside.Outcome{}
	}
	return inside.Outcome{Result: result.Value, Rejections: result.Reason.Names}
}
