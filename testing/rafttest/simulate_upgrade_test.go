package rafttest

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/testing/internal/sim"
)

var upgradeSeeds = flag.Uint64("upgrades", 4, "how many clusters TestSimulateUpgrades simulates")

// releasedFSM is a sumFSM of version 1 or 2. Version 2 adds commands that begin with "new". Once
// the FSM has applied such a command, its snapshots also begin with "new". Version 1 panics on
// these commands and snapshots.
type releasedFSM struct {
	digestingSum
	version int
	isNew   bool
}

func release(version int) func() raft.FSM {
	return func() raft.FSM { return &releasedFSM{version: version} }
}

func isNew(data []byte) bool { return bytes.HasPrefix(data, []byte("new")) }

func (f *releasedFSM) see(data []byte) {
	if f.isNew = f.isNew || isNew(data); f.isNew && f.version < 2 {
		panic(fmt.Sprintf("version 1 gets %q", data))
	}
}

func (f *releasedFSM) Apply(e *raft.Log) any {
	f.see(e.Data)
	return f.sumFSM.Apply(e)
}

func (f *releasedFSM) Snapshot() (raft.FSMSnapshot, error) {
	if f.isNew {
		return textSnapshot(fmt.Sprint("new", f.sum())), nil
	}
	return f.sumFSM.Snapshot()
}

func (f *releasedFSM) Restore(r io.ReadCloser) error {
	defer r.Close()
	data, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	f.isNew = false
	f.see(data)
	return f.sumFSM.Restore(io.NopCloser(bytes.NewReader(bytes.TrimPrefix(data, []byte("new")))))
}

// upgradeOptions returns the options for simulating an upgrade of a releasedFSM. The simulation's
// final write is always a version 2 command. For that write to succeed, the upgraded cluster must
// have a leader, and the Gate function in the options must accept the command.
func upgradeOptions(seed uint64) SimulateOptions {
	opts := sumOptions(seed)
	old := opts.Command
	opts.Duration, opts.Clients, opts.Pace, opts.NewFSM = 40*time.Second, 3, 300*time.Millisecond, release(2)
	opts.Read = func(fsm raft.FSM, _ any) any { return fsm.(*releasedFSM).sum() }
	opts.Command = func(rng *rand.Rand, client int) []byte {
		if client == 3 || rng.IntN(4) == 0 {
			return append([]byte("new "), old(rng, client)...)
		}
		return old(rng, client)
	}
	opts.Upgrade = &Upgrade{
		OldVersion: seed % 2, NewVersion: 2, OldFSM: release(1), OldCommand: old,
		Gate: func(ctx context.Context, r *raft.Raft, command []byte) error {
			if isNew(command) {
				return r.RequireVersion(ctx, 2)
			}
			return nil
		},
	}
	return opts
}

// An old FSM never gets a command or snapshot that needs the new version, whatever the order of
// upgrades, rollbacks and faults (rule R42 of docs/internals/safety-rules.md).
func TestSimulateUpgrades(t *testing.T) {
	need.Slow(t)
	var total SimulateCounts
	isEnough := func() bool { return total.Upgrades > 0 && total.Rollbacks > 0 && total.Comparisons > 0 }
	for seed := uint64(0); seed < *upgradeSeeds || !isEnough() && seed < 50; seed++ {
		opts := upgradeOptions(seed + 1)
		opts.Nodes = []int{3, 3, 5, 2, 3, 1, 4}[seed%7]
		if seed%3 == 0 {
			opts.Faults.Only = []Fault{FaultCrash, FaultWriteCrash, FaultPowerFailure, FaultIsolation, FaultAddVoter, FaultAddNonvoter, FaultJoin, FaultRemoval, FaultWipe}
		}
		if seed%5 == 0 {
			opts.Configure = func(c *raft.Config) { c.Group = "g" }
		}
		total.Add(&Simulate(t, opts).SimulateCounts)
	}
	t.Logf("%v", &total)
	if !isEnough() {
		t.Error("the simulations lack an upgrade, a rollback or a comparison")
	}
}

// Once the cluster requires the new version, a server that is rolled back to the old version fails
// to start. The simulation then upgrades that server again.
func TestSimulateRefusesRollbacks(t *testing.T) {
	opts := upgradeOptions(1)
	opts.Nodes, opts.Faults.Every, opts.Duration = 1, -1, 2*time.Minute
	var total SimulateCounts
	for ; total.RefusedRollbacks == 0 && opts.Seed <= 20; opts.Seed++ {
		total.Add(&Simulate(t, opts).SimulateCounts)
	}
	if total.RefusedRollbacks == 0 {
		t.Errorf("%v", &total)
	}
}

// quirkyTable returns the constructor of a tableFSM that calls quirk for commands with the key
// "new".
func quirkyTable(quirk func(f *tableFSM, key, value string) any) func() raft.FSM {
	return func() raft.FSM {
		return newTable(&tableFSM{apply: func(f *tableFSM, _ *raft.Log, key, value string) any {
			if key == "new" {
				return quirk(f, key, value)
			}
			f.set(key, value)
			return nil
		}})
	}
}

// Simulate detects a service that sends a new command without calling RequireVersion first. It does
// so whether the old FSM panics, halts, returns an error, ignores the command or fails to restore.
func TestSimulateFindsAForgottenGate(t *testing.T) {
	need.Slow(t)
	understands := func(f *tableFSM, key, value string) any { f.set(key, value); return nil }
	restores := func(after func(f *tableFSM) error) func() raft.FSM {
		return func() raft.FSM {
			f := quirkyTable(understands)().(*tableFSM)
			f.restore = func(f *tableFSM, r io.ReadCloser) error { return errors.Join(f.goodRestore(r), after(f)) }
			return f
		}
	}
	for _, tt := range []struct {
		name string
		old  func() raft.FSM
		want string
	}{
		{"panic", quirkyTable(func(*tableFSM, string, string) any { panic("unknown") }), `"new=1" an FSM panics: unknown`},
		{"Halt", quirkyTable(func(*tableFSM, string, string) any { return raft.Halt(errFault) }), `"new=1" the old FSM responds`},
		{"error", quirkyTable(func(*tableFSM, string, string) any { return errFault }), `"new=1" the old FSM responds`},
		{"silence", quirkyTable(func(*tableFSM, string, string) any { return nil }), `"new=1" the states differ`},
		{"loss in Restore", restores(func(f *tableFSM) error { delete(f.table, "new"); return nil }), `"new=1" the old FSM loses a part`},
		{"another format", restores(func(*tableFSM) error { return errFault }), "before any command was applied, the old FSM cannot restore"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			old := func(rng *rand.Rand, _ int) []byte { return tableCommand(rng) }
			_, err := SimulateWithErr(t, SimulateOptions{
				Seed: 1, Duration: 20 * time.Second, Pace: 300 * time.Millisecond, SettleWithin: 10 * time.Second, Faults: Faults{Every: -1},
				NewFSM:  quirkyTable(understands),
				Command: func(rng *rand.Rand, _ int) []byte { return sim.Pick(rng, []byte("new=1"), tableCommand(rng)) },
				Upgrade: &Upgrade{NewVersion: 1, OldFSM: tt.old, OldCommand: old},
			})
			v, ok := errors.AsType[*Violation](err)
			if !ok || v.Property != ungated || !strings.Contains(v.Detail, tt.want) {
				t.Errorf("found %v, want %s", err, tt.want)
			}
		})
	}
}

func TestSimulateRefusesUpgrades(t *testing.T) {
	for _, change := range []func(*Upgrade){
		func(u *Upgrade) { u.OldFSM = nil },
		func(u *Upgrade) { u.OldCommand = nil },
		func(u *Upgrade) { u.OldVersion = 3 },
	} {
		opts := upgradeOptions(1)
		change(opts.Upgrade)
		if _, err := SimulateWithErr(t, opts); err == nil || !strings.Contains(err.Error(), "an Upgrade needs") {
			t.Errorf("got %v", err)
		}
	}
}
