package main

import (
	"regexp"
	"strings"
	"testing"
	"time"
)

func TestTableHasEveryCall(t *testing.T) {
	var out strings.Builder
	o := options{dir: t.TempDir(), only: regexp.MustCompile(""), runs: 1, time: 20 * time.Millisecond, rows: []int64{100}}
	if err := o.printTable(&out); err != nil {
		t.Fatal(err)
	}
	rows := regexp.MustCompile("(?m)^\\| `.*(leader|follower) \\|( [\\d,.]+ \\([\\d,. ]+\\) \\|){3}$").FindAllString(out.String(), -1)
	if len(rows) != 13 {
		t.Errorf("%d rows are complete:\n%s", len(rows), &out)
	}
}
