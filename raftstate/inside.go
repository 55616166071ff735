package raftstate

import (
	"errors"
	"maps"
	"reflect"
	"slices"

	"github.com/hashicorp/go-hclog"

	"github.com/hashicorp/raft/raftstate/internal/inside"
)

// This file implements the interfaces of package inside, for package statetest.

// init lets package statetest reach the internals of a Machine of any state type.
func init() {
	inside.Of = func(machine any) inside.Machine {
		return machine.(interface{ forStatetest() inside.Machine }).forStatetest()
	}
}

// forStatetest returns the internals of m that package statetest needs.
func (m *Machine[S]) forStatetest() inside.Machine { return statetestMachine[S]{m} }

// statetestMachine gives package statetest access to the definition of a service.
type statetestMachine[S any] struct{ *Machine[S] }

// NewFSM returns an empty state machine that has no node and logs nothing.
func (m statetestMachine[S]) NewFSM() inside.FSM {
	return statetestFSM[S]{newFSM(m.Machine, hclog.NewNullLogger())}
}

// Commands returns, by name, each command's version and the paths and kinds of its fields.
func (m statetestMachine[S]) Commands() map[string]inside.Command {
	commands := map[string]inside.Command{}
	for name, cmdType := range m.commandsByName {
		commands[name] = inside.Command{Version: cmdType.version, Fields: cmdType.inputCodec.fieldPaths(name)}
	}
	return commands
}

// Fields lists the path and kind of each field in the state and in the commands' results, such as
// "state.Count int64".
func (m statetestMachine[S]) Fields() []string {
	fields := m.stateCodec.fieldPaths(statePath)
	for _, name := range slices.Sorted(maps.Keys(m.commandsByName)) {
		fields = append(fields, m.commandsByName[name].resultCodec.fieldPaths(resultPathPrefix+name)...)
	}
	return fields
}

// statetestFSM lets package statetest drive a service's state machine without a node.
type statetestFSM[S any] struct{ *fsm[S] }

// State returns a copy of the service's state.
func (f statetestFSM[S]) State() any { return deepCopy(f.machine.stateCodec, f.published.Load().State) }

// Call returns a command's name, and the log entry that calls the command with the sequence number
// seq. Call does not apply the entry.
func (f statetestFSM[S]) Call(command any, seq uint64) (string, []byte, error) {
	cmdType, err := f.machine.commandTypeOf(command)
	if err != nil {
		return "", nil, err
	}
	const maxInFlight = 64 // A call counts as returned once it is more than this far below seq.
	// Done lets the state machine drop the recorded outcomes of the calls with lower numbers.
	env := envelope{From: "test", Seq: seq, Done: seq - min(seq, maxInFlight)}
	return cmdType.name, f.machine.encodeEntry(cmdType.encodeBody(deepCopyReflected(cmdType.inputCodec, reflect.ValueOf(command))), env), nil
}

// Timer returns the name of a pending timer's command, and the log entry that fires the timer.
// choice, modulo the number of timers, selects it. The entry is nil if no timer is pending.
func (f statetestFSM[S]) Timer(choice int) (string, []byte) {
	timers := f.freeze().Timers
	choice %= max(timers.Len(), 1)
	for name, t := range timers.tree.All {
		choice--
		if choice < 0 {
			// The body begins with the command's name.
			d := scanner{unread: []byte(t.Body)}
			return string(d.readString()), f.machine.encodeTimerEntry(name, t)
		}
	}
	return "", nil
}

// Try runs the command of a log entry on a copy of the state, to find errors that callers could not
// identify. It returns the command's error if that wraps no error of NewRejection. Otherwise it
// returns nil, even for a panic or an unreadable entry.
func (f statetestFSM[S]) Try(data []byte) error {
	var e entry
	if f.machine.decodeEntry(data, &e) != nil {
		return nil
	}
	run, panicErr := f.machine.dryRun(f.published.Load(), e.command, e.input)
	if panicErr != nil || run.err == nil || len(run.rejectedOutcome.Reason.Names) > 0 {
		return nil
	}
	return run.err
}

// FieldsInUse returns the set of struct fields that have a non-zero value in the state or in
// result. Package statetest uses it to check that a field which a new version adds stays zero while
// older binaries may still run. result is an encoded result of the named command, or empty.
//
// A key is the field's path, a space and its kind, such as "state.Items[].Price int64". A field
// inside a slice, an array or a Map counts if it is non-zero in any element.
func (f statetestFSM[S]) FieldsInUse(command, result string) (map[string]bool, error) {
	var state encoder
	state.writeValue(f.machine.stateCodec, addressableValue(&f.published.Load().State))
	used := nonZeroFieldSet{}
	err := used.addEncoded(f.machine.stateCodec, statePath, state.buf)
	if result != "" {
		err = errors.Join(err, used.addEncoded(f.machine.commandsByName[command].resultCodec, resultPathPrefix+command, []byte(result)))
	}
	return used, err
}

// Outcome extracts the encoded result and the names of the rejections from a response of Apply.
// Both are empty if the response is not a command's outcome.
func (statetestFSM[S]) Outcome(response any) inside.Outcome {
	result, ok := response.(*outcome)
	if !ok {
		return inside.Outcome{}
	}
	return inside.Outcome{Result: result.Value, Rejections: result.Reason.Names}
}
