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

// init lets package statetest reach the internals of a Machine of any state type.
func init() {
	inside.Of = func(machine any) inside.Machine {
		return machine.(interface{ inside() inside.Machine }).inside()
	}
}

// inside returns the internals of m that package statetest needs.
func (m *Machine[S]) inside() inside.Machine { return insideMachine[S]{m} }

// insideMachine gives package statetest access to the definition of a service.
type insideMachine[S any] struct{ *Machine[S] }

func (m insideMachine[S]) NewFSM() inside.FSM {
	return insideFSM[S]{newFSM(m.Machine, hclog.NewNullLogger())}
}

// Commands returns, by name, each command's version and the paths and kinds of its fields.
func (m insideMachine[S]) Commands() map[string]inside.Command {
	commands := map[string]inside.Command{}
	for name, t := range m.byName {
		commands[name] = inside.Command{Version: t.version, Fields: t.input.paths(name)}
	}
	return commands
}

// Fields lists the path and kind of each field in the state and in the commands' results, such as
// "state.Count int64".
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

// Call returns a command's name, and the log entry for a test's call of it with the sequence number
// seq. It applies nothing.
func (f insideFSM[S]) Call(command any, seq uint64) (string, []byte, error) {
	t, err := f.machine.typeOf(command)
	if err != nil {
		return "", nil, err
	}
	const inFlight = 64 // A call that this many others have overtaken counts as returned.
	// Done lets the state machine drop the recorded outcomes of the calls with lower numbers.
	env := envelope{From: "test", Seq: seq, Done: seq - min(seq, inFlight)}
	return t.name, f.machine.encodeEntry(t.encodeBody(copyAny(t.input, reflect.ValueOf(command))), env), nil
}

// Timer returns the name of a pending timer's command, and the log entry that fires the timer.
// choice, modulo the number of timers, selects it. The entry is nil if no timer is pending.
func (f insideFSM[S]) Timer(choice int) (string, []byte) {
	timers := f.current.Load().Timers
	choice %= max(timers.Len(), 1)
	for name, t := range timers.tree.All {
		choice--
		if choice < 0 {
			// The body begins with the command's name.
			d := scanner{unread: []byte(t.Body)}
			return string(d.quoted()), f.machine.timerEntry(name, t)
		}
	}
	return "", nil
}

// Try runs the command of a log entry on a copy of the state. It returns the command's error only
// if that wraps no error of NewRejection, so that callers could not identify it. In all other
// cases, even for a panic or an unreadable entry, it returns nil.
func (f insideFSM[S]) Try(data []byte) error {
	e, err := f.machine.decodeEntry(data)
	if err != nil {
		return nil
	}
	img := &f.current.Load().image
	t, failure := f.machine.runOnCopy(img, e.command, e.input, img.Index+1, time.Now())
	if failure != nil || t.err == nil || len(t.rejection.Reason.Names) > 0 {
		return nil
	}
	return t.err
}

// FieldsInUse returns the fields that are not zero somewhere in the state or in result, with keys
// such as "state.Count int64". result is an encoded result of the named command, or empty.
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

// Outcome extracts the encoded result and the names of the rejections from a response of Apply.
// Both are empty if the response is not a command's outcome.
func (insideFSM[S]) Outcome(response any) inside.Outcome {
	result, ok := response.(*outcome)
	if !ok {
		return inside.Outcome{}
	}
	return inside.Outcome{Result: result.Value, Rejections: result.Reason.Names}
}
