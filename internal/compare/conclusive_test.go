package compare

import "testing"

func TestVerdictIsConclusive(t *testing.T) {
	x, y, newer := Answer{Sum: []byte("x")}, Answer{Sum: []byte("y")}, Answer{Scheme: "2", Sum: []byte("x")}
	down, old := Answer{Missing: "connection refused"}, Answer{Missing: OldLibrary}
	for name, tt := range map[string]struct {
		a, b, c Answer
		want    bool
	}{
		"a majority":                        {x, x, down, true},
		"a tie with a member missing":       {x, y, down, false},
		"a tie of all":                      {x, y, Answer{Sum: []byte("z")}, true},
		"one digest":                        {x, down, down, false},
		"no other can be compared":          {x, old, old, true},
		"a new scheme beside a dead member": {x, newer, down, true},
	} {
		if got := Judge(map[int]Answer{1: tt.a, 2: tt.b, 3: tt.c}, []int{1, 2, 3}).IsConclusive(); got != tt.want {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
