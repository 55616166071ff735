package rafttest

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/internal/conformance"
)

// This file tests the limits of what CheckFSM asks of a right FSM and its surroundings.

// demands records what a suite asks of its FSMs.
type demands struct {
	mu               sync.Mutex
	open, mostOpen   int
	mostCommands     int       // that one FSM has applied
	repeats          int       // of a command that the FSM's state already includes
	restoresInBubble int       // told by a date far from today's
	latestApply      time.Time // by the FSM's clock
	latestRead       time.Time // of the state, by a snapshot or by FSMState
}

func (d *demands) record(change func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	change()
}

func advance(latest *time.Time) {
	if now := time.Now(); now.After(*latest) {
		*latest = now
	}
}

// watchedAuction is an auction with the optional interfaces, which records what is asked of it.
type watchedAuction struct {
	*auction
	demands  *demands
	today    time.Time
	commands int
}

func (f *watchedAuction) Apply(e *raft.Log) any {
	result := f.auction.Apply(e)
	f.demands.record(func() {
		f.commands++
		f.demands.mostCommands = max(f.demands.mostCommands, f.commands)
		advance(&f.demands.latestApply)
		if result == "again" {
			f.demands.repeats++
		}
	})
	return result
}

func (f *watchedAuction) ApplyBatch(log []*raft.Log) []any {
	results := make([]any, len(log))
	for i, e := range log {
		if e.Type == raft.LogCommand {
			results[i] = f.Apply(e)
		}
	}
	return results
}

func (f *watchedAuction) StoreConfiguration(uint64, raft.Configuration) {}

func (f *watchedAuction) Digest() (string, func(context.Context) ([]byte, error)) {
	sum := fmt.Append(nil, f.visible())
	return "text", func(context.Context) ([]byte, error) { return sum, nil }
}

// visible returns the state as text.
func (f *watchedAuction) visible() string {
	f.demands.record(func() { advance(&f.demands.latestRead) })
	items := map[string]auctionItem{}
	for name, item := range f.state.Items {
		items[name] = *item
	}
	return fmt.Sprint(items, f.state.Seen)
}

func (f *watchedAuction) Snapshot() (raft.FSMSnapshot, error) {
	f.demands.record(func() { advance(&f.demands.latestRead) })
	return f.auction.Snapshot()
}

func (f *watchedAuction) Restore(r io.ReadCloser) error {
	if time.Since(f.today).Abs() > 24*time.Hour {
		f.demands.record(func() { f.demands.restoresInBubble++ })
	}
	return f.auction.Restore(r)
}

func (f *watchedAuction) Close() error {
	f.demands.record(func() { f.demands.open-- })
	return nil
}

// demandsOf runs CheckFSM on an auction, and returns what it has asked for.
func demandsOf(t *testing.T, options ...CheckOption) *demands {
	d, today := new(demands), time.Now()
	CheckFSM(t, func() raft.FSM {
		d.record(func() { d.open++; d.mostOpen = max(d.mostOpen, d.open) })
		return &watchedAuction{auction: newAuction(""), demands: d, today: today}
	}, auctionCommand(0), options...)
	return d
}

func TestCheckFSMAsksLittleOfAnFSM(t *testing.T) {
	for name, options := range map[string][]CheckOption{
		"by snapshots": nil,
		"by FSMState":  {FSMState(func(f raft.FSM) any { return f.(*watchedAuction).visible() })},
	} {
		t.Run(name, func(t *testing.T) {
			d := demandsOf(t, options...)
			if d.mostOpen > 8 || d.open != 0 {
				t.Errorf("%d FSMs were open at once, and %d are left open", d.mostOpen, d.open)
			}
			if d.mostCommands > 900 {
				t.Errorf("an FSM has applied %d commands", d.mostCommands)
			}
			if d.repeats > 0 {
				t.Errorf("%d commands were repeated", d.repeats)
			}
			if d.restoresInBubble > 0 {
				t.Errorf("Restore has run in a bubble %d times", d.restoresInBubble)
			}
			if days := time.Until(d.latestApply) / (24 * time.Hour); days < 365 || days > 450 {
				t.Errorf("the latest command was applied %d days from now, want about a year", days)
			}
			if d.latestRead.After(time.Now()) {
				t.Errorf("a state was read at %v", d.latestRead)
			}
		})
	}
}

func TestRareDeviationForClockTurnsTheFutureOff(t *testing.T) {
	if d := demandsOf(t, RareDeviation("Clock", "the FSMs share a rate limit")); d.latestApply.After(time.Now()) {
		t.Errorf("a command was applied at %v", d.latestApply)
	}
}

// closingTable calls a function at Close.
type closingTable struct {
	raft.FSM
	closed func()
}

func (f closingTable) Close() error { f.closed(); return nil }

// To name the first command after which two states differ takes a search with many FSMs.
func TestSearchForADifferenceKeepsFewFSMsOpen(t *testing.T) {
	var open, mostOpen int
	newFSM := func() raft.FSM {
		open++
		mostOpen = max(mostOpen, open)
		return closingTable{newTable(&tableFSM{apply: func(f *tableFSM, _ *raft.Log, key, _ string) any {
			f.set(key, fmt.Sprint(rand.Uint64()))
			return nil
		}}), func() { open-- }}
	}
	conformance.TestFaults(t, []conformance.Fault{{
		Suite: fsmSuite(t, newFSM, tableCommand, &checkOptions{}),
		Found: map[string]string{"Determinism": "the states first differ after command 1,"},
	}})
	if mostOpen > 8 {
		t.Errorf("%d FSMs were open at once", mostOpen)
	}
}

func TestDeviationsForRelaxedChecksMayPass(t *testing.T) {
	relaxed := strings.Fields("Clock SnapshotAndRestore RestoreReplacesAll SnapshotIsOfItsMoment PersistEndsItsSink")
	var options []CheckOption
	for _, check := range relaxed {
		options = append(options, Deviation(check, "a false alarm"))
	}
	newFSM := func() raft.FSM { return newTable(&tableFSM{}) }
	CheckFSM(t, newFSM, tableCommand, options...)
	for _, c := range fsmSuite(t, newFSM, tableCommand, &checkOptions{}) {
		if conformance.Examine(c, t.TempDir(), conformance.CheckLimit).HasTolerated != slices.Contains(relaxed, c.Name) {
			t.Errorf("a Deviation for %s is treated wrongly if the check passes", c.Name)
		}
	}
}

// Each result says how many commands this FSM has applied, which no snapshot carries.
func TestOneDeviationCoversALocalStatistic(t *testing.T) {
	CheckFSM(t, func() raft.FSM {
		applied := 0
		return newTable(&tableFSM{apply: func(f *tableFSM, _ *raft.Log, key, value string) any {
			applied++
			return fmt.Sprint(f.set(key, value), applied)
		}})
	}, tableCommand, Deviation("SnapshotAndRestore", "the number is only a statistic"))
}

// Only the results of ApplyBatch carry a number that differs between servers.
func TestOneDeviationCoversAStatisticOfBatches(t *testing.T) {
	CheckFSM(t, func() raft.FSM {
		return newTable(&tableFSM{batch: func(f *tableFSM, log []*raft.Log) []any {
			results := f.goodBatch(log)
			results[0] = fmt.Sprint(results[0], rand.Uint64())
			return results
		}})
	}, tableCommand, Deviation("ApplyBatch", "the number is only a statistic"))
}

// pagedTable imitates a database whose snapshot is its file. Each write while a snapshot is open
// takes a spare page, which stays in the file.
type pagedTable struct {
	tableFSM
	readers     atomic.Int32
	showsInOpen bool // an open snapshot also shows the pages that were taken after it
}

func newPagedTable(showsInOpen bool) raft.FSM {
	f := &pagedTable{showsInOpen: showsInOpen}
	f.table = map[string]string{"spare": ""}
	f.apply = func(_ *tableFSM, _ *raft.Log, key, value string) any {
		f.table["spare"] += strings.Repeat(".", int(f.readers.Load()))
		return f.set(key, value)
	}
	return f
}

func (f *pagedTable) Snapshot() (raft.FSMSnapshot, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.readers.Add(1)
	s := &tableSnapshot{table: maps.Clone(f.table), release: func() { f.readers.Add(-1) }}
	s.persist = func(s *tableSnapshot, sink raft.SnapshotSink) error {
		f.mu.Lock()
		defer f.mu.Unlock()
		if f.showsInOpen {
			s.table["spare"] = f.table["spare"]
		}
		s.persist = nil
		return s.Persist(sink)
	}
	return s, nil
}

func TestOpenSnapshotMayLeaveATraceInTheBytes(t *testing.T) {
	for name, showsInOpen := range map[string]bool{"of later snapshots": false, "of itself too": true} {
		t.Run(name, func(t *testing.T) {
			CheckFSM(t, func() raft.FSM { return newPagedTable(showsInOpen) }, tableCommand)
		})
	}
}

func TestOpenSnapshotMayLeaveATraceInWhatFSMStateReturns(t *testing.T) {
	state := FSMState(func(fsm raft.FSM) any { return fsm.(*pagedTable).table })
	CheckFSM(t, func() raft.FSM { return newPagedTable(false) }, tableCommand, state)
}

// Apply returns the record that it stores, in which a snapshot notes that it is saved.
func TestSnapshotMayMarkWhatApplyHasReturned(t *testing.T) {
	type record struct{ isSaved bool }
	CheckFSM(t, func() raft.FSM {
		var records []*record
		return newTable(&tableFSM{
			apply: func(f *tableFSM, _ *raft.Log, key, value string) any {
				f.set(key, value)
				records = append(records, new(record))
				return records[len(records)-1]
			},
			snapshot: func(f *tableFSM) (raft.FSMSnapshot, error) {
				if time.Now().Year() <= 2001 { // only Clock is of interest
					for _, r := range records {
						r.isSaved = true
					}
				}
				return &tableSnapshot{table: maps.Clone(f.table)}, nil
			},
		})
	}, tableCommand)
}

func TestSinkFailsHoweverPersistWrites(t *testing.T) {
	// Without a WriteTo, io.Copy and bufio look for the ReadFrom of the sink.
	plain := func(text string) io.Reader { return struct{ io.Reader }{strings.NewReader(text)} }
	for name, write := range map[string]func(io.Writer, string) error{
		"io.Copy":        func(w io.Writer, text string) error { _, err := io.Copy(w, plain(text)); return err },
		"io.WriteString": func(w io.Writer, text string) error { _, err := io.WriteString(w, text); return err },
		"bufio": func(w io.Writer, text string) error {
			buffered := bufio.NewWriter(w)
			_, err := buffered.ReadFrom(plain(text))
			return errors.Join(err, buffered.Flush())
		},
	} {
		t.Run(name, func(t *testing.T) {
			newFSM := func() raft.FSM {
				return newTable(&tableFSM{snapshot: func(f *tableFSM) (raft.FSMSnapshot, error) {
					text := fmt.Sprint(f.table)
					return raft.SnapshotFunc(func(w io.Writer) error { return write(w, text) }), nil
				}})
			}
			passes(t, fsmSuite(t, newFSM, tableCommand, &checkOptions{}), "PersistEndsItsSink")
		})
	}
}
