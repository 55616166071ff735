package main

import "testing"

func TestDigestIgnoresOrder(t *testing.T) {
	facts := []digest{
		digestOf("a", []byte("1")),
		digestOf("b", nil),
		digestOf("c", []byte("3")),
	}
	var forward, backward digest
	for i := range facts {
		forward.add(facts[i])
		backward.add(facts[len(facts)-1-i])
	}
	if forward != backward {
		t.Errorf("the digest is %v in one order and %v in the reverse order", forward, backward)
	}
	for _, f := range facts {
		forward.remove(f)
	}
	if forward != (digest{}) {
		t.Errorf("the digest is %v after all pairs were removed, want zero", forward)
	}
}

func TestDigestTellsFactsApart(t *testing.T) {
	facts := []struct{ key, value string }{
		{"ab", "c"},
		{"a", "bc"},
		{"abc", ""},
		{"", "abc"},
	}
	seen := map[digest]int{}
	for i, f := range facts {
		d := digestOf(f.key, []byte(f.value))
		if j, dup := seen[d]; dup {
			t.Errorf("%v and %v have the same digest", facts[j], f)
		}
		seen[d] = i
	}
}
