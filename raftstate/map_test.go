package raftstate

import (
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"testing"
)

// A modelledMap is a Map with the contents that it must have.
type modelledMap struct {
	Map[int64, int64]
	model map[int64]int64
}

func (m modelledMap) clone() modelledMap { return modelledMap{m.Map, maps.Clone(m.model)} }

// shuffle makes random writes to the keys from low to high, of which a random share are deletions.
func (m *modelledMap) shuffle(rng *rand.Rand, writes int, low, high int64) {
	deletions := rng.IntN(5)
	for range writes {
		if key := low + rng.Int64N(high-low+1); rng.IntN(4) < deletions {
			m.Delete(key)
			delete(m.model, key)
		} else {
			m.model[key] = rng.Int64()
			m.Set(key, m.model[key])
		}
	}
}

// check compares all lookups and loops with the model. Two loops begin at start, and end early.
func (m modelledMap) check(t *testing.T, start int64) {
	same(t, m.Len(), len(m.model))
	for key := start - 50; key < start+50; key++ {
		want, wantOK := m.model[key]
		if got, ok := m.Get(key); got != want || ok != wantOK {
			t.Errorf("Get(%d) is %d, %v, want %d, %v", key, got, ok, want, wantOK)
		}
	}
	yields := func(name string, loop iter.Seq2[int64, int64], want []int64, limit int) {
		var got []int64
		for key, value := range loop {
			if len(got) == limit || value != m.model[key] {
				break
			}
			got = append(got, key)
		}
		if want = want[:min(len(want), limit)]; !slices.Equal(got, want) {
			t.Errorf("%s yields %v, want %v", name, got, want)
		}
	}
	up := slices.Sorted(maps.Keys(m.model))
	down := slices.Clone(up)
	slices.Reverse(down)
	yields("All", m.All(), up, len(up)+1)
	yields("Backward", m.Backward(), down, len(up)+1)
	yields("From", m.From(start), slices.DeleteFunc(up, func(key int64) bool { return key < start }), 40)
	yields("BackwardFrom", m.BackwardFrom(start), slices.DeleteFunc(down, func(key int64) bool { return key > start }), 40)
}

// Each copy of a Map follows a Go map of its own, while other goroutines read and change the copies
// from which it stems.
func TestMapCopiesAgainstGoMaps(t *testing.T) {
	for _, size := range []int64{20, 140, 1500} {
		rng := rand.New(rand.NewPCG(1, uint64(size)))
		first := modelledMap{model: map[int64]int64{}}
		for key := range size {
			first.Set(2*key, key)
			first.model[2*key] = key
		}
		copies := []modelledMap{first}
		var running sync.WaitGroup
		for range 150 {
			old := copies[max(0, len(copies)-1-rng.IntN(4))]
			// The writes are close together or far apart, and may lie beyond either end.
			low, seed := rng.Int64N(2*size+60)-40, rng.Uint64()
			high := low + []int64{5, 40, size}[rng.IntN(3)]
			running.Go(func() {
				branch := old.clone()
				branch.shuffle(rand.New(rand.NewPCG(seed, 0)), 20, -20, 2*size+20)
				branch.check(t, low)
			})
			next := old.clone()
			next.shuffle(rng, rng.IntN(60), low, high)
			next.check(t, low+2)
			copies = append(copies, next)
		}
		running.Wait()
		for _, m := range copies {
			m.check(t, rng.Int64N(2*size))
		}
	}
}

// A service's tests may compare states with reflect.DeepEqual, as testify's Equal does.
func TestMapsAreDeeplyEqualAfterTheSameWrites(t *testing.T) {
	build := func(size int64) (m Map[int64, int64]) {
		for key := range size + 1 {
			m.Set(key, key)
		}
		m.Delete(0)
		return m
	}
	for _, size := range []int64{0, 2, 30, 100, 150, 2000} {
		same(t, build(size), build(size))
	}
}

// A command must not be able to tell a restored Map of one node from the original.
func TestTinyMapIsDeeplyEqualAfterRestore(t *testing.T) {
	var lists Map[string, []int64]
	for _, key := range []string{"c", "a", "b"} {
		lists.Set(key, []int64{1})
	}
	original, restored := emptyFSM(bankMachine), emptyFSM(bankMachine)
	original.published.Store(&view[bank]{State: bank{Lists: lists}})
	must(t, restored.restore(original.snapshot()))
	same(t, restored.published.Load().State.Lists, lists)
}

func TestMapFreesDeletedKeys(t *testing.T) {
	heap := func() int {
		var stats runtime.MemStats
		runtime.GC()
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return int(stats.HeapAlloc)
	}
	const keys, size = 16000, 1000
	key := func(i int) string { return fmt.Sprintf("%0*d", size, i) }
	var m Map[string, bool]
	before := heap()
	for i := range keys {
		m.Set(key(i), true)
	}
	for i := range keys {
		if i%16 != 5 {
			m.Delete(key(i))
		}
	}
	if used := heap() - before; used > 4*size*m.Len() {
		t.Errorf("each remaining key of %d bytes takes %d", size, used/m.Len())
	}
}
