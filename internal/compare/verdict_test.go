package compare

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
)

func TestJudge(t *testing.T) {
	for _, tt := range []struct {
		name string

		// answers holds the answers of the members a, b, c, …; "1x" is digest x of scheme 1, and
		// "-" is no digest.
		answers string

		voters string

		// want has three lists: the sets of members with equal digests, the missing members, and
		// the diverged members.
		want string
	}{
		{"all equal", "1x 1x 1x", "abc", "[[a b c]] [] []"},
		{"one differs", "1y 1x 1x", "abc", "[[b c] [a]] [] [a]"},
		{"all differ", "1x 1y 1z", "abc", "[[a] [b] [c]] [] []"},
		{"no digest is no agreement", "1x - -", "abc", "[[a]] [b c] []"},
		{"no digests at all", "- - -", "abc", "[] [a b c] []"},
		{"a majority of those that answer is too little", "1x 1x 1y - -", "abcde", "[[a b] [c]] [d e] []"},
		{"half of the voters is too little", "1x 1x 1y 1z", "abcd", "[[a b] [c] [d]] [] []"},
		{"non-voters make no majority", "1x 1y 1y 1y", "ab", "[[b c d] [a]] [] []"},
		{"voters name any number of non-voters", "1x 1y 1y", "a", "[[a] [b c]] [] [b c]"},
		{"another scheme is not compared", "2y 1x 1x", "abc", "[[b c]] [a] []"},
		{"an equal digest of another scheme makes no majority", "1x 2x 1y", "abc", "[[a] [c]] [b] []"},
	} {
		answers := map[string]Answer{}
		for i, a := range strings.Fields(tt.answers) {
			answers[string(rune('a'+i))] = Answer{Scheme: a[:1], Sum: []byte(a[1:])}
		}
		v := Judge(answers, strings.Split(tt.voters, ""))
		if got := fmt.Sprint(v.Equal, slices.Sorted(maps.Keys(v.Missing)), v.Diverged); got != tt.want {
			t.Errorf("%s: got %s, want %s", tt.name, got, tt.want)
		}
	}
}
