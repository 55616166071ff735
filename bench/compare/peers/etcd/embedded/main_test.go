package main

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

func tiny(t *testing.T) options {
	return options{
		dir: t.TempDir(), only: regexp.MustCompile(""), runs: 1, rows: 2000, writers: 4, many: 20,
		time: 30 * time.Millisecond, lease: 150 * time.Millisecond,
	}
}

func TestEveryWorkload(t *testing.T) {
	o, table := tiny(t), new(strings.Builder)
	if err := o.printTable(table); err != nil {
		t.Fatal(err)
	}
	for _, w := range o.workloads() {
		cells := `[\d.,]+ \| [\d.,]+`
		if w.oursOnly {
			cells = `[\d.,]+ \| `
		}
		if !regexp.MustCompile(`\| ` + w.name + ` \| [^|]+ \| ` + cells + ` \|`).MatchString(table.String()) {
			t.Errorf("no figures for %s in:\n%s", w.name, table)
		}
	}
	// No watcher ends, and etcd merges nothing.
	if bad := regexp.MustCompile(`.*(that ended|merged away, % \| [^|]+ \| (0\.|[^0])).*`).FindString(table.String()); bad != "" {
		t.Errorf("unexpected row: %s", bad)
	}
}

// deaf is a cluster whose watchers get nothing. That of the first key fails.
type deaf struct{ cluster }

func (deaf) put(string, string) error        { return nil }
func (deaf) putBatch([]string, string) error { return nil }

func (deaf) watches(until context.Context, _ role) watchFunc {
	return func(first, _ string, ready func(), _ func(time.Duration)) error {
		if first != key(0) {
			ready()
			<-until.Done()
		}
		return errors.New("deaf")
	}
}

func TestFaultOfOneRoundShows(t *testing.T) {
	bad, err := tiny(t).watch(deaf{}, 3, false)
	if err != nil {
		t.Fatal(err)
	}
	good, table := slices.Clone(bad), new(strings.Builder)
	for i := range good {
		good[i].value = 0
	}
	results{{good, bad, good}}.printRows(table, "watch")
	for _, want := range []string{"behind** | 3.00 |", "lack, %** | 100 |", "ended** | 1.00 |"} {
		if !strings.Contains(table.String(), want) {
			t.Errorf("%q is not in:\n%s", want, table)
		}
	}
}
