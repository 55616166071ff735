// Package crashtest enumerates the states that a disk may hold after a crash of the machine. Tests
// open all or many of these states and check that no acknowledged write is missing.
//
// A disk keeps all synced data. Of later writes it may keep any part, in any order, in units of
// [Sector] bytes. [Disk] simulates such a disk for code that writes through package vfs.
package crashtest

import (
	"math/rand/v2"
	"os"
	"strconv"
)

// Sector is the number of bytes that a disk writes atomically.
const Sector = 512

// Limit returns how many of the possible disk states a test should try for each crash. That is the
// value of the environment variable CRASH_STATES if it is set, and otherwise the argument few. The
// setting is not a flag, because package hosttest imports this package, and a flag would appear in
// every test that uses hosttest.
func Limit(few int) int {
	if limit, _ := strconv.Atoi(os.Getenv("CRASH_STATES")); limit > 0 {
		return limit
	}
	return few
}

// Choose picks one of n possible outcomes of a crash. The result 0 means that nothing has reached
// the disk, and n-1 means that everything has.
type Choose func(n int) int

// States enumerates the possible results of a crash by calling build, which must be deterministic,
// with different sequences of choices. If there are at most limit states, it returns them all, and
// true. Otherwise it returns false and a selection: the state in which no write survives, the state
// in which every write survives, and a sample determined by the seed.
func States[S any](limit int, seed uint64, build func(Choose) S) (states []S, all bool) {
	t := tape{}
	for len(states) < limit {
		states = append(states, build(t.choose))
		if !t.next() {
			return states, true
		}
	}
	states = []S{build(Nothing), build(Everything)}
	for i := uint64(0); len(states) < limit; i++ {
		states = append(states, build(Some(seed, i)))
	}
	return states, false
}

// Nothing picks the outcome of a simulated crash in which every unsynced write is lost.
func Nothing(int) int { return 0 }

// Everything picks the outcome of a simulated crash in which every unsynced write survives.
func Everything(n int) int { return n - 1 }

// Some returns a pseudo-random Choose that decides which unsynced writes survive a simulated crash.
// Depending on seed and i, anything from almost none to almost all of the writes survive. The
// extremes matter: a missing sync often causes harm when just one write is lost, or when just one
// survives.
func Some(seed, i uint64) Choose {
	r := rand.New(rand.NewPCG(seed, i))
	keep := []float64{0.1, 0.5, 0.9}[i%3]
	return func(n int) int {
		switch {
		case n > 2 && r.IntN(4) == 0:
			return r.IntN(n)
		case r.Float64() < keep:
			return n - 1
		default:
			return 0
		}
	}
}

// tape records the choices made for one simulated crash. It steps through every combination of
// choices, like an odometer.
type tape struct {
	made, of []int
	at       int
}

func (t *tape) choose(n int) int {
	if t.at == len(t.made) {
		t.made, t.of = append(t.made, 0), append(t.of, n)
	}
	t.at++
	return t.made[t.at-1]
}

// next advances to the next sequence of crash outcomes, and reports whether there is one.
func (t *tape) next() bool {
	t.at = 0
	for i := len(t.made) - 1; i >= 0; i-- {
		if t.made[i]++; t.made[i] < t.of[i] {
			return true
		}
		t.made, t.of = t.made[:i], t.of[:i]
	}
	return false
}
