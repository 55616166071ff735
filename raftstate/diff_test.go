package raftstate

import (
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft/raftstate/internal/btree"
)

// diffOfGoMaps is the obvious way to find the changes from first to last.
func diffOfGoMaps(old, now map[int64]int64, first, last int64) (changes []Change[int64, int64]) {
	both := maps.Clone(old)
	maps.Copy(both, now)
	for _, key := range slices.Sorted(maps.Keys(both)) {
		c := Change[int64, int64]{Key: key}
		c.Old, c.HasOld = old[key]
		c.New, c.HasNew = now[key]
		if first <= key && key <= last && (c.Old != c.New || c.HasOld != c.HasNew) {
			changes = append(changes, c)
		}
	}
	return changes
}

// Copies branch off each other, grow and shrink by levels, and are rebuilt as a snapshot would be.
func TestDiffAgainstGoMaps(t *testing.T) {
	type pair struct {
		m     Map[int64, int64]
		model map[int64]int64
	}
	for seed := range uint64(12) {
		rng := rand.New(rand.NewPCG(seed, 0))
		numKeys := []int64{20, 300, 3000}[seed%3]
		copies := []pair{{model: map[int64]int64{}}}
		for step := range 60 {
			p := copies[max(0, len(copies)-1-rng.IntN(3))]
			p.model = maps.Clone(p.model)
			for range 1 << rng.IntN(12) {
				if key := rng.Int64N(numKeys); rng.IntN(10) < []int{1, 9}[step/30] {
					p.m.Delete(key)
					delete(p.model, key)
				} else {
					p.model[key] = rng.Int64N(3)
					p.m.Set(key, p.model[key])
				}
			}
			if rng.IntN(10) == 0 {
				p.m = Map[int64, int64]{}
				for key, value := range p.model {
					p.m.Set(key, value)
				}
			}
			copies = append(copies, p)
			for _, old := range []pair{copies[len(copies)-2], copies[rng.IntN(len(copies))]} {
				same(t, slices.Collect(p.m.Diff(old.m)), diffOfGoMaps(old.model, p.model, 0, numKeys))
				same(t, p.m.Equal(old.m), maps.Equal(p.model, old.model))
				first := rng.Int64N(numKeys)
				last := first + rng.Int64N(numKeys/2)
				var inRange []Change[int64, int64]
				for d := range p.m.differences(&old.m, Between(first, last).keys) {
					inRange = append(inRange, changeOf(p.m.codec(), d))
				}
				same(t, inRange, diffOfGoMaps(old.model, p.model, first, last))
			}
		}
	}
}

func TestDiffOfFewChangesIsQuickerThanALoop(t *testing.T) {
	keys, values := make([]int64, 100_000), make([]*int64, 100_000)
	for i := range keys {
		keys[i], values[i] = int64(i), new(int64)
	}
	old := Map[int64, int64]{tree: btree.FromSorted(keys, values)}
	m := old
	for key := range int64(20) {
		m.Set(key*5000, 1)
	}
	diff := func() { same(t, len(slices.Collect(m.Diff(old))), 20) }
	all := func() {
		for range m.All() {
		}
	}
	quickest := func(f func()) time.Duration {
		least := time.Hour
		for range 10 {
			began := time.Now()
			f()
			least = min(least, time.Since(began))
		}
		return least
	}
	if tookDiff, tookAll := quickest(diff), quickest(all); tookDiff > tookAll/2 {
		t.Errorf("20 changes take %v, and a loop over all rows %v", tookDiff, tookAll)
	}
}

func TestEqualComparesWhatASnapshotWouldHave(t *testing.T) {
	type row struct {
		F     float64
		T     time.Time
		Bytes []byte
		List  [2][]string
		Inner Map[string, int64]
	}
	mapOf := func(change func(*row)) (m Map[string, row]) {
		r := row{F: math.NaN(), T: time.Unix(1, 0), Bytes: []byte("b"), List: [2][]string{{"x"}}}
		r.Inner.Set("k", 1)
		change(&r)
		m.Set("row", r)
		return m
	}
	plain := mapOf(func(*row) {})
	same(t, plain.Equal(mapOf(func(r *row) { r.T, r.List[1] = r.T.In(time.FixedZone("", 3600)), []string{} })), true)
	for i, change := range []func(*row){
		func(r *row) { r.F = 0 },
		func(r *row) { r.T = r.T.Add(1) },
		func(r *row) { r.Bytes = nil },
		func(r *row) { r.List[0] = []string{"y"} },
		func(r *row) { r.Inner.Set("k", 2) },
	} {
		if plain.Equal(mapOf(change)) {
			t.Errorf("change %d leaves the Maps equal", i)
		}
	}
}

func TestDiffOfKeysThatAreNoNumbers(t *testing.T) {
	var old, m Map[float64, int64]
	old.Set(math.NaN(), 1)
	m.Set(math.NaN(), 1)
	same(t, m.Equal(old), true)
	m.Set(math.NaN(), 2)
	same(t, len(slices.Collect(m.Diff(old))), 1)
}
