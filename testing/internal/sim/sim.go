// Package sim has the parts that the simulations of packages rafttest and hosttest share: a queue
// of timed functions, random choices, the synctest bubble, and the comparison of FSMs.
package sim

import (
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"time"
)

// MaxViolations limits the number of violations that a check reports.
const MaxViolations = 10

// DifferentDigests is the Violation.Property that a simulation reports if the state digests of two
// replicas differ.
const DifferentDigests = "digests differ"

// OrElse sets *value to the default d if *value is the zero value.
func OrElse[T comparable](value *T, d T) {
	var zero T
	if *value == zero {
		*value = d
	}
}

// Pick returns one of the values at random.
func Pick[T any](rng *rand.Rand, values ...T) T { return values[rng.IntN(len(values))] }

// Around returns a random duration between 0 and 2d.
func Around(rng *rand.Rand, d time.Duration) time.Duration {
	return time.Duration(rng.Int64N(int64(2*d) + 1))
}

// Selected reports whether value passes an allow list (only) and a deny list (without). A nil allow
// list allows every value.
func Selected[T comparable](value T, only, without []T) bool {
	return (only == nil || slices.Contains(only, value)) && !slices.Contains(without, value)
}

// OperationID decodes the ID of a client operation from the Extensions of a log entry. It returns 0
// if extensions is not exactly 8 bytes long.
func OperationID(extensions []byte) uint64 {
	if len(extensions) != 8 {
		return 0
	}
	return binary.BigEndian.Uint64(extensions)
}
