package words

import (
	"reflect"
	"slices"
	"strings"
	"testing"
)

func TestParseSaysWhatIsWrong(t *testing.T) {
	for line, want := range map[string]string{
		"":                 "number of voters",
		"old kill:L":       "number of voters",
		"3 kil:L":          `"kil" is no word`,
		"3 kill":           "kill:[LFSA]",
		"3 kill:X":         "kill:[LFSA]",
		"3 cut:L":          "SECONDS",
		"3 cut:L:0":        "SECONDS",
		"3 old:L":          "the form old",
		"3 old idle":       "exclude each other",
		"3 host full:L:3":  "exclude each other",
		"3 crash-open:L:1": "needs wrapsink or",
		"3 kill:S":         "previous step",
	} {
		if _, err := Parse(line); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got the error %v, want %q", line, err, want)
		}
	}
}

func TestGeneratedHistoriesCanBeReplayedAndUseEveryWord(t *testing.T) {
	used := map[string]bool{"brief": true, "steady": true} // these two are never drawn
	for length := 1; length <= 3; length++ {
		count := 0
		for h := range Generate(length, 1) {
			if parsed, err := Parse(h.String()); err != nil || !reflect.DeepEqual(parsed, h) || len(h.Steps) != length {
				t.Fatalf("'%v' is parsed as '%v': %v", h, parsed, err)
			}
			for word := range strings.FieldsSeq(strings.ReplaceAll(h.String(), ":", " ")) {
				used[word] = true
			}
			if count++; count == 1000 {
				break
			}
		}
	}
	for _, w := range Vocabulary {
		if !used[w.Name] {
			t.Errorf("no history has %s", w.Name)
		}
	}
}

func TestSeedFixesTheHistories(t *testing.T) {
	of := func(seed uint64) []History { return slices.Collect(Generate(1, seed)) }
	if first := of(1); !reflect.DeepEqual(first, of(1)) || reflect.DeepEqual(first, of(2)) {
		t.Error("the histories do not depend on the seed alone")
	}
}
