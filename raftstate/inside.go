package raftstate

import (
	"fmt"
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
	fields := m.state.paths("state")
	for _, name := range slices.Sorted(maps.Keys(m.byName)) {
		fields = append(fields, m.byName[name].result.paths("result of "+name)...)
	}
	return fields
}

// paths lists the stored path and the kind of each part of a type, whose own path is given.
func (c *codec) paths(path string) []string {
	switch c.kind {
	case structKind:
		paths := []string{path + " struct"}
		for _, f := range c.fields {
			paths = append(paths, f.paths(path+"."+f.name)...)
		}
		return paths
	case mapKind:
		return c.elem.paths(fmt.Sprintf("%s[%s]", path, c.key.typ.Kind()))
	case arrayKind:
		return c.elem.paths(fmt.Sprintf("%s[%d]", path, c.typ.Len()))
	case sliceKind:
		return c.elem.paths(path + "[]")
	case timeKind:
		return []string{path + " time"}
	default:
		return []string{path + " " + c.typ.Kind().String()}
	}
}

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
		if choice--; choice < 0 {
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

func (insideFSM[S]) Outcome(response any) inside.Outcome {
	result, ok := response.(*outcome)
	if !ok {
		return inside.Outcome{}
	}
	return inside.Outcome{Result: result.Value, Rejections: result.Reason.Names}
}
