package ring

import "testing"

// After any additions and drops, the ring holds consecutive entries and stays within its limits on entries and bytes.
func TestRing(t *testing.T) {
	r := New(3, 10, func(size *int) int { return *size })
	add := func(index uint64, size int) func() { return func() { r.Add(index, &size) } }
	for _, step := range []struct {
		name     string
		do       func()
		first, n uint64
		bytes    int
	}{
		{"the first entry", add(5, 1), 5, 1, 1},
		{"the next entry", add(6, 2), 5, 2, 3},
		{"the last free slot", add(7, 3), 5, 3, 6},
		{"an entry beyond the capacity", add(8, 1), 6, 3, 6},
		{"an entry beyond the byte limit", add(9, 8), 8, 2, 9},
		{"dropping a suffix", func() { r.Drop(9, 20) }, 8, 1, 1},
		{"an entry after a gap", add(12, 2), 12, 1, 2},
		{"the entry after that", add(13, 3), 12, 2, 5},
		{"dropping a prefix", func() { r.Drop(1, 12) }, 13, 1, 3},
	} {
		step.do()
		first, n, bytes := r.Contents()
		if first != step.first || n != step.n || bytes != step.bytes {
			t.Fatalf("after %s: %d entries from %d with %d bytes, want %d from %d with %d", step.name, n, first, bytes, step.n, step.first, step.bytes)
		}
		if r.Get(first-1) != nil || r.Get(first) == nil || r.Get(first+n) != nil {
			t.Fatalf("after %s: Get does not return exactly the %d entries from %d", step.name, n, first)
		}
	}
}
