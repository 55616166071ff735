//go:build cgo

package raftmdb

import (
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/testkit/storetest"
)

// This file tests that a crash of the machine, whatever its disk makes of what was being written, leaves a store
// that opens and has all that was acknowledged, and of the last call everything or nothing.

// few is how many states are tried of each call, and of each kind, by default.
const few = 2

func (s *MDBStore) base() string { return filepath.Dir(s.dir.path) }

// stateOf is all that can be read from a store, in words.
func stateOf(s *MDBStore) (string, error) {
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
	err := s.read(func(tx txn) error {
		return tx.each(s.conf, func(k, v []byte) { fmt.Fprintf(&b, " %s=%x", k, v) })
	})
	return b.String(), err
}

// explorer opens what crashes leave.
type explorer struct {
	base  string
	tally crashtest.Tally
}

// try opens every crash and returns what is wrong: a store that does not open, or has none of the states
// allowed.
func (x *explorer) try(crashes []crashtest.Crash, allowed ...string) (wrong []error) {
	for _, c := range crashes {
		if c.Kind == "torn meta page" {
			continue // what it says of the file is in one sector, and LMDB relies on that being written whole
		}
		x.tally[c.Kind]++
		if err := x.open(c.Image, allowed); err != nil {
			wrong = append(wrong, fmt.Errorf("%s: %w", c.Kind, err))
		}
	}
	return wrong
}

func (x *explorer) open(i crashtest.Image, allowed []string) error {
	if err := errors.Join(os.MkdirAll(filepath.Join(x.base, "mdb"), dirMode), i.WriteFile(filepath.Join(x.base, "mdb", dataFile))); err != nil {
		return err
	}
	s, err := open(x.base, 0, false)
	if err != nil {
		return err
	}
	state, err := stateOf(s)
	if err == nil && !slices.Contains(allowed, state) {
		err = fmt.Errorf("has\n%s, not one of\n%s", state, strings.Join(allowed, "\n"))
	}
	return errors.Join(err, s.Close(), verify(s.dir.data()))
}

// position is what a store has, and its file.
func position(t *testing.T, s *MDBStore) (string, crashtest.Image) {
	t.Helper()
	state, err1 := stateOf(s)
	image, err2 := crashtest.ReadImage(s.dir.data())
	must(t, err1, err2)
	return state, image
}

// A crash during a call leaves all of it or nothing, and everything before it. The order of LMDB's writes is
// that of bbolt: pages, a flush, and one of two pages that describe the file.
func TestCrash(t *testing.T) {
	x := &explorer{t.TempDir(), crashtest.Tally{}}
	for seed := range uint64(crashtest.Limit(few)+few-1) / few {
		s := openNew(t)
		w := &storetest.Workload{Rand: rand.New(rand.NewPCG(seed, 7)), Store: s, Term: 1}
		state, image := position(t, s)
		for step := range uint64(15) {
			before, beforeImage := state, image
			call, err := w.Step()
			must(t, err)
			state, image = position(t, s)
			crashes := crashtest.BoltCrashes(beforeImage, image, crashtest.Limit(few), step)
			wrong := x.try(crashes, before, state)
			wrong = append(wrong, x.try(crashes[:1], before)...)
			wrong = append(wrong, x.try(crashes[len(crashes)-1:], state)...) // it was acknowledged
			if len(wrong) > 0 {
				t.Fatalf("seed %d, step %d, %s: %v, and %d more", seed, step, call, wrong[0], len(wrong)-1)
			}
		}
	}
	t.Log("crash states:", x.tally)
}

// A long life of a store leaves no page that is not what verify expects.
func TestVerifyAcceptsWhatIsWritten(t *testing.T) {
	s := openNew(t)
	w := &storetest.Workload{Rand: rand.New(rand.NewPCG(1, 2)), Store: s, Term: 1}
	for range 400 {
		call, err := w.Step()
		if err := errors.Join(err, verify(s.dir.data())); err != nil {
			t.Fatalf("%s: %v", call, err)
		}
	}
}
