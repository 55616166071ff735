package storetest

import (
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
)

// This file checks the files that a crash of the machine may leave.

// LogState formats the indexes of a store, and the term and a checksum of each entry.
func LogState(s Store) (string, error) {
	first, err1 := s.FirstIndex()
	last, err2 := s.LastIndex()
	commit, err3 := s.GetCommitIndex()
	if err := errors.Join(err1, err2, err3); err != nil {
		return "", err
	}
	var b strings.Builder
	fmt.Fprintf(&b, "log %d..%d commit %d:", first, last, commit)
	for i := first; i <= last && last > 0; i++ {
		var l raft.Log
		if err := s.GetLog(i, &l); err == raft.ErrLogNotFound {
			continue
		} else if err != nil {
			return "", err
		}
		fmt.Fprintf(&b, " %d@%d/%x", l.Index, l.Term, crc32.ChecksumIEEE(fmt.Append(l.Data, l.Extensions, l.AppendedAt.UnixNano())))
	}
	return b.String(), nil
}

// An Explorer opens a store on each file that a simulated crash leaves, and checks that the store
// is in one of the allowed states.
type Explorer struct {
	// Load opens a store on a file's content, checks the structure of the file, and returns the
	// store's state as text.
	Load func(crashtest.Image) (state string, err error)

	// Skip names a kind of crash that the store need not survive.
	Skip string

	// Again is an optional hook for further checks. After each write, CheckSteps calls it with one
	// randomly chosen crash state.
	Again func(crash crashtest.Crash, seed uint64) []error

	// Tally counts the crashes that were tried, and must not be nil.
	Tally crashtest.Tally
}

// Try opens the store after each of the crashes. It returns one error for each crash after which
// the store fails to open or is in a state that is not allowed.
func (x *Explorer) Try(crashes []crashtest.Crash, allowed ...string) (wrong []error) {
	for _, c := range crashes {
		if c.Kind == x.Skip {
			continue
		}
		x.Tally[c.Kind]++
		state, err := x.Load(c.Image)
		if err == nil && !slices.Contains(allowed, state) {
			err = fmt.Errorf("the store has\n%s\nwant one of\n%s", state, strings.Join(allowed, "\n"))
		}
		if err != nil {
			wrong = append(wrong, fmt.Errorf("%s: %w", c.Kind, err))
		}
	}
	return wrong
}

// CheckSteps makes random writes to a store. It checks that a crash during a write keeps either all
// of that write or none of it, and keeps all earlier writes. For each write it tries up to limit
// crashes of each kind. The function capture returns the store's present state, in the format of
// Load, and the content of the store's file.
func (x *Explorer) CheckSteps(t *testing.T, s Store, seed, steps uint64, limit int, capture func() (string, crashtest.Image)) {
	t.Helper()
	w := &Workload{Rand: rand.New(rand.NewPCG(seed, 7)), Store: s, Term: 1}
	state, image := capture()
	for step := range steps {
		before, beforeImage := state, image
		call, err := w.Step()
		Must(t, err)
		state, image = capture()
		crashes := crashtest.BoltCrashes(beforeImage, image, limit, step)
		wrong := x.Try(crashes, before, state)
		if x.Again != nil {
			wrong = append(wrong, x.Again(crashes[w.Rand.IntN(len(crashes))], step)...)
		}
		wrong = append(wrong, x.Try(crashes[:1], before)...)
		// In the last crash state the write is complete.
		wrong = append(wrong, x.Try(crashes[len(crashes)-1:], state)...)
		if len(wrong) > 0 {
			t.Fatalf("seed %d, step %d, %s: %v, and %d more errors", seed, step, call, wrong[0], len(wrong)-1)
		}
	}
}
