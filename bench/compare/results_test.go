package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Runs cannot be added to a results file if they were made under other conditions or with another
// build of a benchmark program. If a line of the file is damaged, the error gives the line's
// number.
func TestResultsOfAnotherSetting(t *testing.T) {
	name := filepath.Join(t.TempDir(), "results.jsonl")
	res, err := openResults(name, fakeSetting)
	if err != nil {
		t.Fatal(err)
	}
	if err := res.add(record{Round: 1, Peer: "ours", Build: "1"}); err != nil {
		t.Fatal(err)
	}
	if err := res.close(); err != nil {
		t.Fatal(err)
	}
	other := fakeSetting
	other.Time = "1s"
	if _, err := openResults(name, other); err == nil {
		t.Error("a file of results accepted runs with another -time")
	}
	if res, err = openResults(name, fakeSetting); err != nil {
		t.Fatal(err)
	}
	defer res.close()
	if err := res.checkBuild("ours", "1"); err != nil {
		t.Error(err)
	}
	if err := res.checkBuild("ours", "2"); err == nil {
		t.Error("a file of results accepted another build of a peer")
	}
	if err := os.WriteFile(name, []byte("{}\nno JSON\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	if _, err := openResults(name, fakeSetting); err == nil || !strings.Contains(err.Error(), "line 2") {
		t.Errorf("error %v, want one about line 2", err)
	}
}
