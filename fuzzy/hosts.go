package fuzzy

import (
	"log/slog"
	"math/rand/v2"
	"os"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest/hosttest"
)

// This file uses hosttest.Simulate to simulate hosts, which are servers that each run many Raft
// groups.

const restoredBackup event = "restore that succeeds"

func hostEvents() []event {
	events := []event{acknowledgedWrite, restoredBackup}
	for _, fault := range hosttest.AllFaults() {
		events = append(events, event(fault))
	}
	return events
}

// playHosts runs one seed. Every fourth seed has only three hosts, so that every group is on
// every host.
func playHosts(t *testing.T, seed uint64, set historySettings) outcome {
	opts := hosttest.Options{
		Seed:    seed,
		NewFSM:  func(string) raft.FSM { return newKV(nil) },
		Command: func(rng *rand.Rand, _ string) []byte { return drawCommand(rng, 0) },
		Query:   func(rng *rand.Rand, _ string) any { return drawKey(rng) },
		Read:    func(fsm raft.FSM, key any) any { return fsm.(*kv).get(key.(string)) },
	}
	if seed%4 == 0 {
		opts.Hosts = 3
	}
	if set.logger != nil {
		opts.Trace = os.Stdout
		opts.Logger = slog.New(slog.NewTextHandler(os.Stdout, &slog.HandlerOptions{Level: slog.LevelDebug}))
	}
	report, err := hosttest.SimulateWithErr(t, opts)
	o := outcome{Seed: seed, Virtual: report.Virtual, Events: map[event]int{acknowledgedWrite: report.Writes, restoredBackup: report.Restores}}
	for fault, n := range report.Faults {
		o.Events[event(fault)] = n
	}
	if err != nil {
		o.Failures, o.Story = violations(err), strings.Join(report.Schedule, "\n")
	}
	return o
}
