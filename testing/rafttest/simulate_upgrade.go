package rafttest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/internal/sim"
)

// This file runs two binaries of a service in one simulated cluster.

// Upgrade makes [Simulate] run an old and a new binary of a service in one cluster.
// [SimulateOptions] describes the new binary. All servers begin with the old binary, and are then
// upgraded and rolled back in random order while faults are injected. A server whose old binary
// fails with [raft.ErrOldVersion] is upgraded again. All servers are upgraded when the faults end.
//
// The old and the new FSM are compared on the part of the log that has reached at least one old
// FSM. On that part they must give equal responses, reach equal states, and be able to restore each
// other's snapshots. Otherwise the simulation fails, and names the first command for which Gate
// must call RequireVersion.
//
// Clients read only from servers that run the new binary. SameState is called only with new FSMs,
// whereas Equal is called with responses of both old and new FSMs.
type Upgrade struct {
	// OldVersion and NewVersion are the binaries' [raft.Config.Version].
	OldVersion, NewVersion uint64

	// OldFSM and OldCommand are the old binary's NewFSM and Command. Both are required.
	OldFSM     func() raft.FSM
	OldCommand func(rng *rand.Rand, client int) []byte

	// Gate is the check that the new binary makes before it proposes a command. It should call
	// [raft.Raft.RequireVersion] for commands that the old binary does not understand. If Gate
	// returns an error, the command is dropped. If Gate is nil, every command is proposed.
	Gate func(ctx context.Context, r *raft.Raft, command []byte) error
}

// ungated is the Violation.Property that is reported when an old FSM receives a command or a
// snapshot that it does not understand.
const ungated = "old FSM does not understand the new one"

func (u *Upgrade) validate() error {
	if u != nil && (u.OldFSM == nil || u.OldCommand == nil || u.OldVersion > u.NewVersion) {
		return errors.New("rafttest: an Upgrade needs OldFSM, OldCommand, and a NewVersion of at least OldVersion")
	}
	return nil
}

// setVersion sets c.Version to the version of the binary, old or new, that the server is about to
// start.
func (s *simulation) setVersion(c *raft.Config) {
	switch u := s.opts.Upgrade; {
	case u == nil:
	case s.startsOld:
		c.Version = u.OldVersion
	default:
		c.Version = u.NewVersion
	}
}

// exchange upgrades a server or, a little less often, rolls one back. It also schedules its own
// next call. The calls are paced so that all servers run the new binary about halfway through the
// simulation.
func (s *simulation) exchange() {
	if s.healed.Load() {
		return
	}
	s.In(sim.Around(s.rng, s.opts.Duration/time.Duration(8*s.opts.Nodes)), s.exchange)
	toOld := s.rng.IntN(5) < 2
	others := slices.DeleteFunc(slices.Clone(s.servers()), func(sv *simServer) bool { return sv.lost || sv.isOld == toOld })
	if len(others) == 0 {
		return
	}
	sv := sim.Pick(s.rng, others...)
	s.install(sv, toOld)
	if sv.life.Load() != nil {
		sim.Pick(s.rng, s.stop, s.crash)(sv)
		s.startIn(sv, sim.Around(s.rng, s.plan.heartbeat))
	}
}

// install sets the binary for a server's next start.
func (s *simulation) install(sv *simServer, isOld bool) {
	if sv.isOld = isOld; isOld {
		s.tracef("%s gets the old binary", sv.ID())
	} else {
		s.tracef("%s gets the new binary", sv.ID())
	}
}

// upgradeAll installs the new binary everywhere, and stops the servers that run the old one.
func (s *simulation) upgradeAll() {
	for _, sv := range s.servers() {
		if sv.isOld {
			s.install(sv, false)
			s.stop(sv)
		}
	}
}

// countExchange counts an upgrade or a rollback if a server's binary differs from that of its
// previous start. A new server has no previous start.
func (s *simulation) countExchange(before, now *simFSM) {
	switch {
	case before == nil || before.isOld == now.isOld:
	case now.isOld:
		s.counts.add(&s.counts.n.Rollbacks)
	default:
		s.counts.add(&s.counts.n.Upgrades)
	}
}

// passesGate reports whether a write may be proposed. On a server with the new binary, Upgrade.Gate
// decides that.
func (s *simulation) passesGate(w simWrite) bool {
	u := s.opts.Upgrade
	if u == nil || u.Gate == nil || w.fsm.isOld {
		return true
	}
	ctx, cancel := context.WithTimeout(s.ctx, proposeTimeout)
	defer cancel()
	return u.Gate(ctx, w.raft, w.command) == nil
}

// reach records that the FSM has received the log up to index, either by applying entries or by
// restoring a snapshot.
func (f *simFSM) reach(index uint64) {
	if f.isOld {
		f.journal.mu.Lock()
		defer f.journal.mu.Unlock()
		f.journal.lastOld = max(f.journal.lastOld, index)
	}
}

// containPanic turns a panic of the old binary's FSM into a violation, and passes the violation to
// fail. Call it with defer.
func (f *simFSM) containPanic(call string, fail func(error)) {
	if !f.isOld {
		return
	}
	if p := recover(); p != nil {
		v := violation(ungated, "%s of %s panics: %v", call, f.name(), p)
		f.journal.violate(v)
		fail(v)
	}
}

// checkUpgrade takes the part of the log that old FSMs have received, and replays it on one FSM of
// each binary. A difference between the two FSMs is reported before all other violations, because
// it may be their cause.
func (s *simulation) checkUpgrade() {
	log := slices.DeleteFunc(s.journal.entries(), func(e raft.Log) bool { return e.Index > s.journal.lastOld })
	if s.binariesApart(log, 1+len(log)/100) == nil {
		return
	}
	if err := s.binariesApart(log, 1); err != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.broken = slices.Insert(s.broken, 0, error(violation(ungated, "%v", err)))
	}
}

// binariesApart applies a log to an old and a new FSM, and returns their first difference as an
// error. It compares every response. It compares the states after every stride entries, and at the
// end.
func (s *simulation) binariesApart(log []raft.Log, stride int) (err error) {
	older, newer, model := s.opts.Upgrade.OldFSM(), s.opts.NewFSM(), s.model()
	defer func() { s.check(errors.Join(sim.CloseFSM(older), sim.CloseFSM(newer))) }()
	if model.Equal == nil {
		model.Equal = sim.SameResult
	}
	if err := caught(func() error { return s.exchangeStates(older, newer) }); err != nil {
		return fmt.Errorf("before any command was applied, %w\nKeep the old snapshot format until the FSM has applied a command that needs the new version", err)
	}
	for i, e := range log {
		err := caught(func() error {
			if a, b := model.apply(older, e), model.apply(newer, e); e.Type == raft.LogCommand && !model.Equal(a, b) {
				x, y := sim.Apart(a, b)
				return fmt.Errorf("the old FSM responds %s, and the new one %s", x, y)
			}
			if (i+1)%stride != 0 && i+1 < len(log) {
				return nil
			}
			return s.exchangeStates(older, newer)
		})
		if err != nil {
			return fmt.Errorf("at %s %w\nCall RequireVersion before proposing such a command", entryString(&e), err)
		}
	}
	return nil
}

// exchangeStates checks that snapshots work across an upgrade and a rollback. The argument older is
// an FSM of the old binary, and newer is an FSM of the new binary. To test an upgrade, it restores
// the old FSM's snapshot with the new binary. To test a rollback, it restores the new FSM's
// snapshot with the old binary, and upgrades that state again. Both results must equal the new
// FSM's state.
func (s *simulation) exchangeStates(older, newer raft.FSM) error {
	upgraded, rolledBack, upgradedAgain := s.opts.NewFSM(), s.opts.Upgrade.OldFSM(), s.opts.NewFSM()
	defer func() {
		s.check(errors.Join(sim.CloseFSM(upgraded), sim.CloseFSM(rolledBack), sim.CloseFSM(upgradedAgain)))
	}()
	if err := copyState(upgraded, older); err != nil {
		return fmt.Errorf("the new FSM cannot restore the old one's snapshot: %w", err)
	}
	if !s.opts.SameState(upgraded, newer) {
		return fmt.Errorf("the states differ: the old FSM has %s", sim.StatesApart(upgraded, newer))
	}
	if err := errors.Join(copyState(rolledBack, newer), copyState(upgradedAgain, rolledBack)); err != nil {
		return fmt.Errorf("the old FSM cannot restore the new one's snapshot: %w", err)
	}
	if !s.opts.SameState(upgradedAgain, newer) {
		return fmt.Errorf("the old FSM loses a part of the new one's snapshot: it keeps %s", sim.StatesApart(upgradedAgain, newer))
	}
	return nil
}

// copyState restores a snapshot of one FSM into another.
func copyState(to, from raft.FSM) error {
	state, err := sim.StateOf(from)
	if err != nil {
		return err
	}
	return restoreAny(to, io.NopCloser(bytes.NewReader(state)))
}

// caught runs call and returns its error. If call panics, caught returns the panic as an error.
func caught(call func() error) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("an FSM panics: %v", p)
		}
	}()
	return call()
}
