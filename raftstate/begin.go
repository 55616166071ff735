package raftstate

import (
	"context"
	"fmt"
	"reflect"
)

// This file chooses the version at which a new state begins. A state is new until it has applied an
// entry of its service. Only callers decide here, so the log gets nothing but ordinary calls.

// A beginning is the command with which a new state begins. It is zero for version 0.
type beginning struct {
	cmdType *commandType
	input   reflect.Value
}

// BeginWith returns a Machine whose new clusters and groups run the given command before any other,
// and so begin at its version. That rules out older binaries for them. So pass the command that
// activates the newest version which you will not roll back, or nil for version 0.
//
// Several servers may call the command, so it must be harmless to repeat, also after other commands
// or a restore. It must always succeed on an empty state. BeginWith panics if its type was not passed to
// [New].
//
// If a service has several versions and names no command, a new state takes only a successful command
// of the newest version. [Call] refuses any other, which would run without the newer behaviour.
func (m *Machine[S]) BeginWith(command any) *Machine[S] {
	with := *m
	with.beginning = new(beginning)
	if command != nil {
		cmdType, err := m.commandTypeOf(command)
		if err != nil {
			panic(err)
		}
		*with.beginning = beginning{cmdType, deepCopyReflected(cmdType.inputCodec, reflect.ValueOf(command))}
	}
	return &with
}

// firstCommand returns the type of the command that BeginWith has named, or nil.
func (m *Machine[S]) firstCommand() *commandType {
	if m.beginning == nil {
		return nil
	}
	return m.beginning.cmdType
}

func (v *view[S]) isNew() bool { return v.Index == 0 }

// prepareNewState runs the service's first command if the state is new. If the service names none,
// it checks that the caller's command may be the first.
func (r *Replica[S]) prepareNewState(ctx context.Context, cmdType *commandType, input reflect.Value) error {
	m := r.fsm.machine
	mustCheck := m.beginning == nil && m.newestVersion > 0
	if !r.fsm.published.Load().isNew() || !mustCheck && m.firstCommand() == nil {
		return nil
	}
	if _, err := r.Node.ReadIndex(ctx); err != nil {
		return err
	}
	if !mustCheck {
		return r.begin(ctx)
	}
	v := r.fsm.published.Load()
	if !v.isNew() {
		return nil
	}
	const remedy = "name the first command with Machine.BeginWith, or first call one of that version that succeeds"
	if cmdType.version < m.newestVersion {
		return fmt.Errorf("raftstate: the state is new, and %q would run without the behaviour of version %d: %s", cmdType.name, m.newestVersion, remedy)
	}
	if reason := m.rejectionInDryRun(v, cmdType, input); reason != nil {
		return fmt.Errorf("raftstate: the state is new, and would not reach version %d, because %q fails with %q: %s", m.newestVersion, cmdType.name, reason.Text, remedy)
	}
	return nil
}

// begin runs the command that BeginWith has named, unless the state is no longer new. The local
// state must be up to date.
func (r *Replica[S]) begin(ctx context.Context) error {
	select {
	case r.beginner <- struct{}{}:
		defer func() { <-r.beginner }()
	case <-ctx.Done():
		return ctx.Err()
	}
	m, v := r.fsm.machine, r.fsm.published.Load()
	if !v.isNew() {
		return nil
	}
	first := m.beginning
	reason := m.rejectionInDryRun(v, first.cmdType, first.input)
	if reason == nil {
		result, err := r.submit(ctx, first.cmdType, first.input, envelope{})
		r.totals.count(first.cmdType, err)
		if result == nil {
			return fmt.Errorf("raftstate: the state is new, and must first run %q: %w", first.cmdType.name, err)
		}
		// A repetition may be rejected, as long as the first run has raised the version.
		if !result.Rejected || r.fsm.published.Load().Version >= first.cmdType.version {
			return nil
		}
		reason = &result.Reason
	}
	return fmt.Errorf("raftstate: the state is new, and its first command, %q, fails with %q: give Machine.BeginWith one that succeeds", first.cmdType.name, reason.Text)
}

// rejectionInDryRun returns why a command would be rejected, or nil. A rejection in the log would
// leave the state at version 0, and no longer new. A panic is left to the call's own dry run.
func (m *Machine[S]) rejectionInDryRun(v *view[S], cmdType *commandType, input reflect.Value) *reason {
	run, panicErr := m.dryRun(v, cmdType, deepCopyReflected(cmdType.inputCodec, input))
	if panicErr != nil || run.rejectedOutcome == nil {
		return nil
	}
	return &run.rejectedOutcome.Reason
}

// beginAtFounding runs the first command as soon as this server has founded its cluster. A version
// needs all servers, and they are all up then. If this attempt fails, the first call makes the next.
func (r *Replica[S]) beginAtFounding() {
	if r.fsm.machine.firstCommand() == nil || r.Node.LastIndex() > 0 {
		return
	}
	go func() {
		ctx := context.Background()
		if _, err := r.Node.ReadIndex(ctx); err != nil {
			return
		}
		// A server that has joined has changed the configuration, and must not rule out a rollback. One
		// that is alone can still join another cluster, but only without a command.
		if c := r.Node.GetConfiguration(); c.Index() == 1 && len(c.Configuration().Servers) > 1 {
			_ = r.begin(ctx)
		}
	}()
}
