package main

import (
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
)

// This file measures the simulator. Most mutants are caught first by a test that was written for
// them, which says nothing about faults that nobody has thought of. So a list names the mutants
// that TestSim catches by itself, and each run checks that it still does.

// simulatedFile is the path of that list, from the root of the repository.
const simulatedFile = "tools/mutants/simulated.txt"

const simulatedHead = "# The mutants that TestSim catches by itself. `go run ./tools/mutants -simulate` adds to them.\n"

const (
	// TestSim plays its seeds in parallel and can't stop at the first failure, so it gets a few at a time.
	seedsPerRun = 20

	// A mutant gets on the list if seedsToList seeds catch it. Any change of the library changes the
	// seeds' histories, so it may take up to seedsToKeep afterwards.
	seedsToList, seedsToKeep = 100, 2000
)

// simulated is the content of simulatedFile. It is safe for concurrent use.
type simulated struct {
	path string

	mu    sync.Mutex
	names map[string]bool
}

func readSimulated(path string) (*simulated, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	s := &simulated{path: path, names: map[string]bool{}}
	for name := range strings.FieldsSeq(strings.TrimPrefix(string(text), simulatedHead)) {
		s.names[name] = true
	}
	return s, nil
}

func (s *simulated) has(m mutant) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.names[m.name]
}

func (s *simulated) add(m mutant) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.names[m.name] = true
}

// save writes the names of those of the given mutants that are on the list, in their order.
func (s *simulated) save(all []mutant) error {
	text := []byte(simulatedHead)
	for _, m := range all {
		if s.has(m) {
			text = fmt.Appendln(text, m.name)
		}
	}
	return os.WriteFile(s.path, text, 0o644)
}

// seedsFor returns how many seeds TestSim gets for a mutant.
func (l *lab) seedsFor(m mutant) int {
	switch {
	case l.tests != "":
		return 0
	case l.simulated.has(m):
		return seedsToKeep
	case l.simulatesAll:
		return seedsToList
	}
	return 0
}

// simulate returns how many seeds TestSim has needed to catch a mutant, or 0 if it has not.
func (l *lab) simulate(ctx context.Context, b *build, m mutant) (seeds int, err error) {
	for played := 0; played < l.seedsFor(m); played += seedsPerRun {
		s := stage{pkg: ".", args: []string{"-test.run", "^TestSim$", "-sim.first", strconv.Itoa(played + 1), "-sim.seeds", strconv.Itoa(seedsPerRun)}}
		by, err := b.run(ctx, s, m.name)
		if err != nil {
			return 0, err
		}
		if by != "" {
			if err := l.checkPasses(ctx, s); err != nil {
				return 0, err
			}
			l.simulated.add(m)
			return played + seedsPerRun, nil
		}
	}
	return 0, nil
}
