//go:build cgo

package raftmdb

import (
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft/internal/testkit/crashtest"
	"github.com/hashicorp/raft/internal/testkit/storetest"
)

// This file tests crashes of the machine. Whichever of the unsynced writes survive, the store must
// open, keep every acknowledged call, and keep either all or none of the interrupted call.

// few is the default number of crash states that are tried for each call and each kind of crash.
const few = 2

func (s *MDBStore) base() string { return filepath.Dir(s.dir.path) }

// stateOf formats the log and the stable values of a store.
func stateOf(s *MDBStore) (string, error) {
	state, err := storetest.LogState(s)
	if err != nil {
		return "", err
	}
	err = s.read(func(tx txn) error {
		return tx.each(s.conf, func(k, v []byte) { state += fmt.Sprintf(" %s=%x", k, v) })
	})
	return state, err
}

// A crash during a call keeps either all of that call or none of it, and keeps all earlier calls.
// LMDB writes in the same order as bbolt: first the data pages, then a flush, and then one of two
// meta pages.
func TestCrash(t *testing.T) {
	base := t.TempDir()
	must(t, os.Mkdir(filepath.Join(base, "mdb"), dirMode))
	x := &storetest.Explorer{
		Tally: crashtest.Tally{},
		// LMDB's metadata fits into one sector, and LMDB relies on atomic writes of sectors.
		Skip: "torn meta page",
		Load: func(image crashtest.Image) (string, error) {
			must(t, image.WriteFile(filepath.Join(base, "mdb", dataFile)))
			s, err := open(base, 0, false)
			if err != nil {
				return "", err
			}
			state, err := stateOf(s)
			return state, errors.Join(err, s.Close(), verify(s.dir.data()))
		},
	}
	for seed := range uint64(crashtest.Limit(few)+few-1) / few {
		s := openNew(t)
		capture := func() (string, crashtest.Image) {
			state, err1 := stateOf(s)
			image, err2 := crashtest.ReadImage(s.dir.data())
			must(t, err1, err2)
			return state, image
		}
		x.CheckSteps(t, s, seed, 15, crashtest.Limit(few), capture)

		before, beforeImage := capture()
		must(t, s.DeleteRange(0, math.MaxUint64))
		state, image := capture()
		if wrong := x.Try(crashtest.BoltCrashes(beforeImage, image, crashtest.Limit(few), seed), before, state); len(wrong) > 0 {
			t.Errorf("a crash during the deletion of the whole log: %v", wrong[0])
		}
	}
	t.Log("crash states:", x.Tally)
}

// The function verify accepts the file of a healthy store after each of many random calls.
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
