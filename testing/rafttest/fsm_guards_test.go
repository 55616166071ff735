package rafttest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/internal/conformance"
	"github.com/hashicorp/raft/testing/internal/gate"
	"github.com/hashicorp/raft/testing/internal/sim"
)

// This file tests that the package's wrappers and checks support Digest and Halt.

type sumFunc = func(context.Context) ([]byte, error)

func summed(state ...any) sumFunc {
	text := fmt.Append(nil, state...)
	return func(context.Context) ([]byte, error) { return text, nil }
}

// digestingSum is a sumFSM with a digest. A test sets salt to make the digests of equal states
// differ.
type digestingSum struct {
	sumFSM
	salt uint64
}

func (f *digestingSum) Digest() (string, sumFunc) { return "sum/1", summed(f.sum(), f.salt) }

// digestingTable is a tableFSM with a digest.
type digestingTable struct {
	*tableFSM
	digest func(*tableFSM) (string, sumFunc)
}

func (f digestingTable) Digest() (string, sumFunc) { return f.digest(f.tableFSM) }

func tableDigest(f *tableFSM) (string, sumFunc) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return "table/1", summed(f.table)
}

// digestingFile is a fileFSM with a digest. As a planted bug, the digest can include the FSM's
// position in the log.
type digestingFile struct {
	*fileFSM
	hasPosition bool
}

func (f digestingFile) Digest() (string, sumFunc) {
	if f.hasPosition {
		return "file/1", summed(f.table, f.last)
	}
	return tableDigest(&f.tableFSM)
}

// extensionsOf tells which optional interfaces an FSM has.
func extensionsOf(fsm raft.FSM) (has [4]bool) {
	_, has[0] = fsm.(raft.BatchingFSM)
	_, has[1] = fsm.(raft.ConfigurationStore)
	_, has[2] = fsm.(raft.DurableFSM)
	_, has[3] = fsm.(raft.ComparableFSM)
	return has
}

func TestWrappersPassDigestOn(t *testing.T) {
	table := newTable(new(tableFSM)).(*tableFSM)
	for _, tt := range []struct {
		fsm  raft.FSM
		want string // the expected digest scheme; empty for an FSM without digests
	}{
		{new(sumFSM), ""},
		{table, ""},
		{newFile(""), ""},
		{&MockFSMConfigStore{new(sumFSM)}, ""},
		{new(digestingSum), "sum/1"},
		{&MockFSMConfigStore{new(digestingSum)}, "sum/1"},
		{digestingTable{table, tableDigest}, "table/1"},
		{digestingFile{newFile("").(*fileFSM), false}, "table/1"},
	} {
		held := heldBy(tt.fsm, new(gate.Gate))
		if got, want := extensionsOf(held), extensionsOf(tt.fsm); !slices.Equal(got[:3], want[:3]) {
			t.Errorf("a held %T has the extensions %v, want %v", tt.fsm, got, want)
		}
		for _, wrapped := range []raft.FSM{held, newSimFSM(tt.fsm, newJournal(nil), new(eventCounts))} {
			var scheme string
			if fsm, ok := wrapped.(raft.ComparableFSM); ok {
				scheme, _ = fsm.Digest()
			}
			if scheme != tt.want {
				t.Errorf("a %T around a %T has the scheme %q, want %q", wrapped, tt.fsm, scheme, tt.want)
			}
		}
	}
}

func TestCheckFSMOfDigests(t *testing.T) {
	for name, newFSM := range map[string]func() raft.FSM{
		"table": func() raft.FSM { return digestingTable{newTable(new(tableFSM)).(*tableFSM), tableDigest} },
		"file":  func() raft.FSM { return digestingFile{newFile("").(*fileFSM), false} },
	} {
		for _, c := range fsmSuite(t, newFSM, tableCommand, new(checkOptions)) {
			if !strings.HasPrefix(c.Name, "Digest") {
				continue
			}
			if v := conformance.Examine(c, t.TempDir(), conformance.CheckLimit); len(v.Findings) > 0 || v.Skipped != "" {
				t.Errorf("%s of a %s: %+v", c.Name, name, v)
			}
		}
	}
}

func TestCheckFSMFindsFaultsOfDigests(t *testing.T) {
	var faults []conformance.Fault
	add := func(name string, newFSM func() raft.FSM, check, found string) {
		faults = append(faults, conformance.Fault{Name: name, Found: map[string]string{check: found}, Suite: fsmSuite(t, newFSM, tableCommand, new(checkOptions))})
	}
	digests := func(digest func(*tableFSM) (string, sumFunc)) func() raft.FSM {
		return func() raft.FSM { return digestingTable{newTable(new(tableFSM)).(*tableFSM), digest} }
	}
	add("the order of a map", digests(func(f *tableFSM) (string, sumFunc) { return "", summed(slices.Collect(maps.Values(f.table))) }),
		"DigestOfCopies", "the digest ")
	add("the clock", digests(func(f *tableFSM) (string, sumFunc) { return "", summed(f.table, time.Now().Year()) }),
		"DigestOfCopies", "of a copy at another time")
	add("no function", digests(func(*tableFSM) (string, sumFunc) { return "", nil }), "DigestOfCopies", "Digest returns no function")
	add("an error", digests(func(*tableFSM) (string, sumFunc) {
		return "", func(context.Context) ([]byte, error) { return nil, errFault }
	}), "DigestOfCopies", "the sum of Digest: no, thanks")
	add("the position", func() raft.FSM { return digestingFile{newFile("").(*fileFSM), true} }, "DigestAfterRestore", "restored from a snapshot after 300")
	add("a count that no snapshot has", func() raft.FSM {
		applied := 0
		f := &tableFSM{apply: func(f *tableFSM, _ *raft.Log, key, value string) any { applied++; return f.set(key, value) }}
		newTable(f)
		return digestingTable{f, func(f *tableFSM) (string, sumFunc) { return "", summed(f.table, applied) }}
	}, "DigestAfterRestore", "restored from a snapshot after 300")
	add("the live table", digests(func(f *tableFSM) (string, sumFunc) {
		return "", func(ctx context.Context) ([]byte, error) { _, sum := tableDigest(f); return sum(ctx) }
	}), "DigestIsOfItsMoment", "computed after later commands")
	add("only the keys", digests(func(f *tableFSM) (string, sumFunc) { return "", summed(slices.Sorted(maps.Keys(f.table))) }),
		"DigestFollowsTheState", "lead to different states")
	add("the state as the scheme", digests(func(f *tableFSM) (string, sumFunc) { return fmt.Sprint(f.table), summed() }),
		"DigestFollowsTheState", "lead to the schemes")
	add("Digest empties the table", digests(func(f *tableFSM) (string, sumFunc) { defer clear(f.table); return tableDigest(f) }),
		"DigestChangesNothing", "with digests between the commands")
	add("Apply halts", func() raft.FSM {
		return newTable(&tableFSM{apply: func(*tableFSM, *raft.Log, string, string) any { return raft.Halt(errFault) }})
	}, "Determinism", "the FSM halts at the command")
	add("ApplyBatch halts", func() raft.FSM {
		return newTable(&tableFSM{batch: func(*tableFSM, []*raft.Log) []any { return []any{raft.Halt(errFault)} }})
	}, "ApplyBatch", "the FSM halts at the command")
	conformance.TestFaults(t, faults)
}

func TestSimulateFindsDifferentDigests(t *testing.T) {
	opts := sumOptions(1)
	opts.Faults.Every, opts.Query, opts.Read = -1, nil, nil
	opts.NewFSM = func() raft.FSM { return &digestingSum{salt: rand.Uint64()} }
	var v *Violation
	if _, err := SimulateWithErr(t, opts); !errors.As(err, &v) || v.Property != sim.DifferentDigests {
		t.Errorf("found %v", err)
	}
}

// haltingSum is a digestingSum whose database fails now and then.
type haltingSum struct {
	digestingSum
	fails func() bool
}

func (f *haltingSum) Apply(e *raft.Log) any {
	if f.fails() {
		return raft.Halt(io.ErrShortWrite)
	}
	return f.sumFSM.Apply(e)
}

type haltingBatches struct{ *haltingSum }

func (f haltingBatches) ApplyBatch(entries []*raft.Log) []any {
	responses := make([]any, len(entries))
	for i, e := range entries {
		if e.Type != raft.LogCommand {
			continue
		}
		if f.fails() {
			return []any{raft.Halt(io.ErrShortWrite)}
		}
		responses[i] = f.sumFSM.Apply(e)
	}
	return responses
}

// Simulate restarts a server whose FSM returns a Halt, and the restarted server applies the failed
// entry exactly once.
func TestSimulateRestartsAfterAHalt(t *testing.T) {
	for seed, wrap := range []func(*haltingSum) raft.FSM{
		func(f *haltingSum) raft.FSM { return f },
		func(f *haltingSum) raft.FSM { return haltingBatches{f} },
	} {
		var calls atomic.Int64
		opts := sumOptions(uint64(seed))
		opts.Duration, opts.Faults = 30*time.Second, Faults{Only: []Fault{FaultTransfer, FaultUserSnapshot}}
		opts.Read = func(fsm raft.FSM, _ any) any { return fsm.(interface{ sum() uint64 }).sum() }
		opts.NewFSM = func() raft.FSM {
			return wrap(&haltingSum{fails: func() bool { n := calls.Add(1); return n%100 == 0 && n <= 300 }})
		}
		if r := Simulate(t, opts); r.Halts != 3 || r.Stops != 3 {
			t.Errorf("%d halts and %d stops, want 3", r.Halts, r.Stops)
		}
	}
}

// CheckFSM runs only the checks for the interfaces that an FSM implements.
func TestCheckFSMSelectsChecks(t *testing.T) {
	o := newCheckOptions([]CheckOption{RareDeviation("ApplyBatch", "another FSM's")})
	if got := checksFor(t, newSumFSM, o); len(got) != len(fsmChecks) || len(o.Deviations) > 0 {
		t.Errorf("a plain FSM gets %d checks, want %d; the deviations are %v", len(got), len(fsmChecks), o.Deviations)
	}
	all := slices.Concat(fsmChecks, batchChecks, configurationChecks, durableChecks, durableBatchChecks, digestChecks)
	if got := checksFor(t, func() raft.FSM { return digestingFile{newFile("").(*fileFSM), false} }, o); len(got) != len(all) {
		t.Errorf("an FSM with all interfaces gets %d checks, want %d", len(got), len(all))
	}
}
