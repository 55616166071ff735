package btree

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
)

// The tree follows a Go map while it grows and shrinks, and its earlier versions stay as they were.
func TestAgainstMap(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	var tree, old Tree[int, int]
	model, oldModel := map[int]*int{}, map[int]*int{}
	for i := range 30000 {
		if dropped := tree; rng.IntN(3) == 0 { // A dry run takes the journal's next slot.
			dropped.Set(rng.IntN(1500), &i)
			dropped.Len()
		}
		deletions := []int{1, 5, 10}[i/5000%3] // The share of deletions, in tenths.
		if key := rng.IntN(1500); rng.IntN(10) < deletions {
			tree.Set(key, nil)
			delete(model, key)
		} else {
			tree.Set(key, &i)
			model[key] = &i
		}
		if tree.Len() != len(model) || tree.IsEmpty() != (len(model) == 0) {
			t.Fatalf("after %d writes Len is %d, want %d", i+1, tree.Len(), len(model))
		}
		if i%500 == 0 {
			check(t, tree, model, rng.IntN(1500))
			check(t, old, oldModel, 0)
			old, oldModel = tree, maps.Clone(model)
		}
	}
}

// A tree of any size can be built at once, and then emptied from either end.
func TestFromSorted(t *testing.T) {
	for _, size := range []int{0, 1, maxKeys, maxKeys + 1, maxKeys*maxKeys + 1} {
		model := map[int]*int{}
		keys, values := make([]int, size), make([]*int, size)
		for i := range size {
			keys[i], values[i], model[i] = i, &i, &i
		}
		tree := FromSorted(keys, values)
		for i := range size {
			if i%15 == 0 {
				check(t, tree, model, size/2)
			}
			key := []int{i / 2, size - 1 - i/2}[i%2]
			tree.Set(key, nil)
			delete(model, key)
		}
		if tree != (Tree[int, int]{}) {
			t.Errorf("the emptied tree of %d keys is %+v", size, tree)
		}
	}
}

func check(t *testing.T, tree Tree[int, int], model map[int]*int, low int) {
	t.Helper()
	if !maps.Equal(maps.Collect(tree.All), model) || tree.Len() != len(model) {
		t.Fatalf("the tree has %d keys, and differs from the model with %d", tree.Len(), len(model))
	}
	var got, want []int
	for _, key := range slices.Sorted(maps.Keys(model)) {
		if tree.Get(key) != model[key] {
			t.Fatalf("Get(%d) has the wrong value", key)
		}
		if key >= low && len(want) < 100 {
			want = append(want, key)
		}
	}
	tree.From(low, func(key int, _ *int) bool { got = append(got, key); return len(got) < 100 })
	if !slices.Equal(got, want) {
		t.Fatalf("From(%d) yields %v, want %v", low, got, want)
	}
	for _, high := range []*int{nil, &low} {
		got, want = nil, slices.DeleteFunc(slices.Sorted(maps.Keys(model)), func(key int) bool { return high != nil && key > *high })
		slices.Reverse(want)
		tree.Backward(high, func(key int, _ *int) bool { got = append(got, key); return len(got) < 100 })
		if !slices.Equal(got, want[:min(len(want), 100)]) {
			t.Fatalf("Backward yields %v, want the start of %v", got, want)
		}
	}
	if tree.root != nil {
		depth(t, tree.root)
	}
}

// depth returns the depth of n, and checks that the nodes below n are balanced.
func depth(t *testing.T, n *node[int, int]) int {
	below := 0
	for i, child := range n.children {
		d := depth(t, child)
		if len(child.keys) < minKeys || len(child.keys) > maxKeys || i > 0 && d != below {
			t.Fatalf("a node has %d keys and the depth %d, and its neighbour has the depth %d", len(child.keys), d, below)
		}
		below = d
	}
	return below + 1
}

// A copy stays as it is once the writer has taken a new Owner.
func TestPut(t *testing.T) {
	type version struct {
		tree  Tree[int, int]
		model map[int]*int
	}
	rng := rand.New(rand.NewPCG(5, 6))
	v, owner := version{model: map[int]*int{}}, NewOwner()
	var frozen []version
	for i := range 60000 {
		key, value := rng.IntN(2000), &i
		v.model[key] = value
		if deletions := []int{1, 5, 10}[i/10000%3]; rng.IntN(10) < deletions {
			value = nil
			delete(v.model, key)
		}
		if rng.IntN(50) == 0 {
			v.tree.Set(key, value)
		} else {
			v.tree.Put(owner, key, value)
		}
		if rng.IntN(300) == 0 {
			frozen, owner = append(frozen, version{v.tree, maps.Clone(v.model)}), NewOwner()
		}
	}
	for _, v := range append(frozen, v) {
		check(t, v.tree, v.model, rng.IntN(2000))
	}
}
