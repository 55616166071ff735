package rafttest_test

import (
	"context"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/testing/rafttest"
)

// This example runs a service's FSM, commands and reads under random faults, for two minutes
// of virtual time. A failure names the violated property, the injected faults and the clients'
// results. The same Seed is likely to reproduce it.
func TestExampleSimulate(t *testing.T) {
	draw := func(rng *rand.Rand) string { return []string{"raft", "log", "term"}[rng.IntN(3)] }
	report := rafttest.Simulate(t, rafttest.SimulateOptions{
		Seed:     1,
		Duration: 2 * time.Minute,
		NewFSM:   newWords,
		Command:  func(rng *rand.Rand, _ int) []byte { return []byte(draw(rng)) },
		Query:    func(rng *rand.Rand, _ int) any { return draw(rng) },
		Read:     func(fsm raft.FSM, query any) any { return fsm.(*words).count(query.(string)) },
		Faults:   rafttest.Faults{Without: []rafttest.Fault{rafttest.FaultReplacement}},
	})
	t.Logf("%v of virtual time\n%v", report.Virtual, &report.SimulateCounts)
}

// forgettingWords is the next release of the example FSM, the type words. It adds the command
// "-WORD", which deletes the count of WORD. The old release would count that command as a word.
type forgettingWords struct{ *words }

func (w forgettingWords) Apply(log *raft.Log) any {
	word, forgets := strings.CutPrefix(string(log.Data), "-")
	if !forgets {
		return w.words.Apply(log)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.counts, word)
	return 0
}

// This example runs two releases of a service in one cluster, while servers are upgraded and
// rolled back. The simulation passes if Gate calls RequireVersion for the new command. Without
// Gate it fails, and names that command.
func TestExampleSimulateUpgrade(t *testing.T) {
	draw := func(commands ...string) func(*rand.Rand, int) []byte {
		return func(rng *rand.Rand, _ int) []byte { return []byte(commands[rng.IntN(len(commands))]) }
	}
	opts := rafttest.SimulateOptions{
		Seed:     1,
		Duration: 30 * time.Second,
		NewFSM:   func() raft.FSM { return forgettingWords{newWords().(*words)} },
		Command:  draw("raft", "log", "-raft"),
		Upgrade: &rafttest.Upgrade{
			OldVersion: 1, NewVersion: 2,
			OldFSM:     newWords,
			OldCommand: draw("raft", "log"),
			Gate: func(ctx context.Context, r *raft.Raft, command []byte) error {
				if command[0] == '-' {
					return r.RequireVersion(ctx, 2)
				}
				return nil
			},
		},
	}
	rafttest.Simulate(t, opts)

	opts.Upgrade.Gate, opts.Faults.Every = nil, -1
	_, err := rafttest.SimulateWithErr(t, opts)
	if t.Log(err); err == nil || !strings.Contains(err.Error(), "-raft") {
		t.Error("the command that lacks a gate was not found")
	}
}
