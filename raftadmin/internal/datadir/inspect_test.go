package datadir

import (
	"fmt"
	"strings"
	"testing"

	"github.com/hashicorp/raft/internal/wal"
)

// confirm inspects a directory repeatedly, and reports damage only once two successive inspections
// find the same problem.
func TestConfirm(t *testing.T) {
	// Each key lists the results of successive reads, separated by commas; the list repeats when it
	// is used up. Each letter is one problem, and ! stands for wal.ErrChanged.
	for rounds, want := range map[string]string{
		"": "[]", "a,": "[]", "a,b,": "[]", "a": "[a]", "ab,ac": "[a c]", "a,b": "try again", "!,!,": "[]",
	} {
		all, i := strings.Split(rounds, ","), -1
		l, err := confirm(func() (*inspection, error) {
			i++
			l := &inspection{problems: strings.Split(all[i%len(all)], "")}
			if all[i%len(all)] == "!" {
				l.addProblem("%w", wal.ErrChanged)
			}
			return l, nil
		})
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprint(l.problems)
		}
		if !strings.Contains(got, want) {
			t.Errorf("%q: %s, want %s", rounds, got, want)
		}
	}
}

func TestInspectQuotesData(t *testing.T) {
	command := `["locks","acquire",{"Lock":"door","Owner":"änn","TTL":3000000000},{"At":41,"From":"K3"}]`
	long := `["` + strings.Repeat("x", 2000)
	for data, want := range map[string]string{
		command:                  "`" + command + "`",
		long:                     "`" + long[:1000] + "`",
		"[\"\u009b\u202e":        `"[\"\u009b\u202e"`,
		strings.Repeat("x", 100): `"` + strings.Repeat("x", 60) + `"`,
	} {
		if got := quoteData([]byte(data)); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
