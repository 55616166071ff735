package statetest

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft/internal/testkit/need"
	"github.com/hashicorp/raft/raftstate"
)

// The fields called New are missing from the recording of version 0.
type (
	till struct {
		Sum, New int64
		Rows     raftstate.Map[string, []row]
	}
	row     struct{ New []byte }
	pay     struct{ N int64 }
	upgrade struct{}
)

// refund is what pay does for a negative amount, which the recording lacks.
var refund func(s *till, result *row, tx *raftstate.Tx)

func (c pay) Apply(s *till, tx *raftstate.Tx) (result row, _ error) {
	s.Sum += c.N + int64(tx.Version)
	if s.Rows.Set("a", []row{{}}); c.N < 0 {
		refund(s, &result, tx)
	}
	return result, nil
}

func (upgrade) Apply(*till, *raftstate.Tx) (bool, error) { return true, nil }

var (
	till0 = raftstate.New[till]("till", raftstate.Commands{"pay": pay{}})
	till1 = raftstate.New[till]("till", raftstate.Commands{"pay": pay{}}, raftstate.Commands{"upgrade": upgrade{}})
)

func nextOf0(rng *rand.Rand, _ till) any { return pay{rng.Int64N(9)} }

func nextOf1(rng *rand.Rand, _ till) any {
	if rng.IntN(20) == 0 {
		return upgrade{}
	}
	return pay{rng.Int64N(9) - 4}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// recordTill returns a directory with the recording of version 0.
func recordTill(t *testing.T) string {
	r, err := newService(till0, nextOf0).record()
	must(t, err)
	r.Fields = slices.DeleteFunc(r.Fields, func(field string) bool { return strings.Contains(field, ".New") })
	dir := t.TempDir()
	must(t, r.saveIfNew(dir))
	return dir
}

func TestNewFields(t *testing.T) {
	for field, set := range map[string]func(*till, *row, *raftstate.Tx){
		"state.New int64":                  func(s *till, _ *row, _ *raftstate.Tx) { s.New++ },
		"state.Rows[string][].New[] uint8": func(s *till, _ *row, _ *raftstate.Tx) { s.Rows.Set("a", []row{{}, {[]byte{0}}}) },
		"result of pay.New[] uint8":        func(_ *till, r *row, _ *raftstate.Tx) { r.New = []byte{1} },
	} {
		refund = set
		for want, s := range map[string]*service{
			"without a new version":     newService(till0, nextOf0),
			`"pay" sets the new fields`: newService(till1, nextOf1),
		} {
			dir := recordTill(t)
			message := fmt.Sprint(s.checkRecordings(dir))
			if !strings.Contains(message, want) || !strings.Contains(message, field) || regexp.MustCompile("(?i)undo|remove").MatchString(message) {
				t.Fatalf("got %q, want %q and %q", message, want, field)
			}

			// A team that has already released the field follows the advice.
			path, list := filepath.Join(dir, "v0.json"), regexp.MustCompile(`"Steps": (.*)`).FindStringSubmatch(message)[1]
			data, err := os.ReadFile(path)
			must(t, err)
			const end = "],\n\"Steps\""
			must(t, os.WriteFile(path, []byte(strings.Replace(string(data), end, ","+list+end, 1)), 0o600))
			must(t, s.checkRecordings(dir))
		}
	}
}

// From version 1 on, a released command adds more, and sets new fields.
func TestChangeByVersion(t *testing.T) {
	need.Slow(t)
	refund = func(s *till, result *row, tx *raftstate.Tx) {
		if tx.Version >= 1 {
			s.New, result.New = 1, []byte{1}
		}
	}
	dir := recordTill(t)
	Check(t, till1, dir, nextOf1)

	refund = func(_ *till, _ *row, tx *raftstate.Tx) { tx.After("t", 0, upgrade{}) }
	if _, err := newService(till1, nextOf1).checkAlone(t, dir); !strings.Contains(fmt.Sprint(err), "needs version 1") {
		t.Errorf("a timer for a new command, set below its version, gave %v", err)
	}
}
