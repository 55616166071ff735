package clusterid

import (
	"slices"
	"strconv"
	"strings"
	"testing"
)

// Another server's log belongs to this cluster if the two logs share an entry. The other log is
// rejected if it has an entry with the same index and term as a local entry, but with different
// data (R33).
func TestRecognize(t *testing.T) {
	// Each word is INDEX@TERM:DATA for an entry, or INDEX:DATA for a configuration.
	marks := func(text string) (all []Landmark) {
		for word := range strings.FieldsSeq(text) {
			id, data, _ := strings.Cut(word, ":")
			index, term, _ := strings.Cut(id, "@")
			m := Landmark{Sum: uint64(data[0])}
			m.Index, _ = strconv.ParseUint(index, 10, 64)
			m.Term, _ = strconv.ParseUint(term, 10, 64)
			all = append(all, m)
		}
		return all
	}
	for _, tt := range []struct {
		name, theirs, ours, configurations string
		want                               string
	}{
		{"the same log", "1:c 3@2:x 2@2:a 1@1:f", "1@1:f 2@2:a 3@2:x", "1:c", ""},
		{"a shorter one", "1:c 2@2:a 1@1:f", "1@1:f 2@2:a 3@2:x", "1:c", ""},
		{"a longer one, of a leader that nobody heard", "1:c 4@2:z 3@2:y 2@2:a 1@1:f", "1@1:f 2@2:a 3@3:x", "1:c", ""},
		{"another cluster's, bootstrapped alike", "1:c 3@2:y 2@2:a 1@1:f", "1@1:f 2@2:a 3@2:x", "1:c", ErrForeignLog.Error() + ": entry 3@2 differs from the local entry with that index and term"},
		{"another cluster's, which has elected in other terms", "1:c 3@5:y 2@5:a 1@1:f", "1@1:f 2@2:a 3@2:x", "1:c", "the server's log shares no entry with this cluster's, or is too old to be compared"},
		{"another founder's", "1:d 2@2:a 1@1:g", "1@1:f 2@2:a 3@2:x", "1:c", ErrForeignLog.Error() + ": entry 1@1 differs from the local entry with that index and term"},
		{"no log", "", "1@1:f 2@2:a 3@2:x", "1:c", "the server's log is empty"},
		{"a new one, bootstrapped alike", "1:c 1@1:f", "1@1:f 2@2:a 3@2:x", "1:c", "the server's log is empty"},
		{"a new one, and ours is new as well", "1:c 1@1:f", "1@1:f", "1:c", ""},
		{"a new one, and ours is compacted", "1:c 1@1:f", "8@2:x", "1:c", "the server's log is empty"},
		{"an old one, and ours is compacted", "1:c 5@2:b 4@2:a", "8@2:x", "1:c", ""},
		{"an old one with an older configuration that is known here", "1:c 5@2:b", "8@2:x", "1:c 7:d", ""},
		{"an old one with an older configuration", "1:c 5@2:b", "8@2:x", "7:d", "the server's log shares no entry with this cluster's, or is too old to be compared"},
		{"nothing but a snapshot", "7:d", "8@2:x", "7:d", ""},
		{"nothing but a snapshot, and no configuration", "0:-", "8@2:x", "0:- 7:d", "the server's log is empty"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			ours := marks(tt.ours)
			entry := func(index uint64) (Landmark, int, bool) {
				i := slices.IndexFunc(ours, func(m Landmark) bool { return m.Index == index })
				if i < 0 {
					return Landmark{}, 0, false
				}
				return ours[i], 0, true
			}
			got := ""
			if err := Recognize(marks(tt.theirs), entry, marks(tt.configurations), ours[len(ours)-1].Index); err != nil {
				got = err.Error()
			}
			if got != tt.want {
				t.Errorf("error %q, want %q", got, tt.want)
			}
		})
	}
}
