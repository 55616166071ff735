package storetest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/hashicorp/raft"
)

// Workload generates random writes to a store under test, like those of a Raft node: appends,
// deletions, terms and votes. Each call is one transaction.
type Workload struct {
	Rand  *rand.Rand
	Store Store
	Term  uint64 // the term of the entries that are stored
}

// payload returns random data, from empty to several pages long.
func (w *Workload) payload() []byte {
	b := make([]byte, []int{0, 10, 100, 1000, 3000, 6000, 20000}[w.Rand.IntN(7)])
	for i := range b {
		b[i] = byte(w.Rand.Uint32())
	}
	return b
}

// Append stores n log entries with random data, starting at index first.
func (w *Workload) Append(first uint64, n int) error {
	var logs []*raft.Log
	for i := range uint64(n) {
		logs = append(logs, &raft.Log{Index: first + i, Term: w.Term, Data: w.payload(), AppendedAt: time.Unix(int64(i), 0)})
	}
	return w.Store.StoreLogs(logs)
}

// Step makes one random write to the store under test and returns its description. Indexes start
// at 1.
func (w *Workload) Step() (call string, err error) {
	first, _ := w.Store.FirstIndex()
	last, _ := w.Store.LastIndex()
	size := last - first + 1
	switch n := w.Rand.IntN(12); {
	case n < 4 || size < 6:
		n := 1 + w.Rand.IntN(8)
		return fmt.Sprintf("store %d from %d", n, last+1), w.Append(last+1, n)
	case n < 5:
		from := last - w.Rand.Uint64N(4)
		return fmt.Sprintf("overwrite from %d", from), w.Append(from, 6)
	case n < 7:
		from := last - w.Rand.Uint64N(4)
		w.Term++
		return fmt.Sprintf("delete from %d", from), w.Store.DeleteRange(from, last)
	case n < 9:
		to := first + w.Rand.Uint64N(size/2)
		return fmt.Sprintf("delete up to %d", to), w.Store.DeleteRange(first, to)
	case n < 10:
		commit := first + w.Rand.Uint64N(size)
		return fmt.Sprintf("store with commit index %d", commit), errors.Join(w.Store.StageCommitIndex(commit), w.Append(last+1, 2))
	case n < 11:
		w.Term++
		return fmt.Sprintf("term %d", w.Term), w.Store.SetUint64([]byte("CurrentTerm"), w.Term)
	default:
		w.Term++
		return fmt.Sprintf("vote in %d", w.Term), w.Store.SetAll([]raft.StableValue{
			{Key: []byte("CurrentTerm"), Number: w.Term},
			{Key: []byte("LastVoteCand"), Bytes: fmt.Appendf(nil, "server-%d", w.Rand.IntN(100))},
			{Key: []byte("LastVoteTerm"), Number: w.Term}})
	}
}
