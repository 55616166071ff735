package main

import (
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
)

// The test that catches a mutant must not get lost. Of the subtests, only scripts are looked for:
// the others get their names at run time.
func TestHintedTestsExist(t *testing.T) {
	h, err := readHints(filepath.Base(hintsFile))
	if err != nil {
		t.Fatal(err)
	}
	tests := map[string]string{} // the source, by package
	for name, hint := range h.byMutant {
		dir := filepath.Join("..", "..", hint.pkg)
		if tests[dir] == "" {
			files, _ := filepath.Glob(filepath.Join(dir, "*_test.go")) // The pattern is valid.
			var all strings.Builder
			for _, file := range files {
				source, err := os.ReadFile(file)
				if err != nil {
					t.Fatal(err)
				}
				all.Write(source)
			}
			tests[dir] = all.String()
		}
		test, subtest, _ := strings.Cut(hint.test, "/")
		exists := strings.Contains(tests[dir], "\nfunc "+test+"(")
		if exists && test == "TestScripts" {
			_, err := os.Stat(filepath.Join(dir, "testdata", "scripts", subtest+".txt"))
			exists = err == nil
		}
		if !exists {
			t.Errorf("package %s lacks %s: restore it, or run `go run ./tools/mutants -run %s`", hint.pkg, hint.test, name)
		}
	}
}

// Hints survive saving and loading. The test that a hint names runs first, and all tests still run
// if it passes.
func TestHints(t *testing.T) {
	kept, removed := mutant{name: "kept", file: "a.go"}, mutant{name: "removed", file: "a.go"}
	h, err := readHints(filepath.Base(hintsFile))
	if err != nil {
		t.Fatal(err)
	}
	h.path = filepath.Join(t.TempDir(), "hints.txt")
	h.set(kept, hint{"raftwal", "TestA/b+c"})
	h.set(removed, hint{".", "TestB"})
	if err := h.save([]mutant{kept}); err != nil {
		t.Fatal(err)
	}
	l := &lab{}
	if l.hints, err = readHints(h.path); err != nil {
		t.Fatal(err)
	}
	want := append([]stage{{pkg: "raftwal", args: []string{"-test.timeout", "1m", "-test.run", `^TestA$/^b\+c$`}}}, l.stages(removed)...)
	if got := l.stages(kept); !reflect.DeepEqual(got, want) {
		t.Errorf("stages %v, want %v", got, want)
	}

	if err := os.WriteFile(h.path, []byte("<<<<<<< HEAD\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := readHints(h.path); err == nil {
		t.Error("a malformed line was accepted")
	}
}

func TestSimulatedMutantsExist(t *testing.T) {
	s, err := readSimulated(filepath.Base(simulatedFile))
	all, parseErr := parse(list)
	if err != nil || parseErr != nil {
		t.Fatal(err, parseErr)
	}
	for _, m := range all {
		delete(s.names, m.name)
	}
	if len(s.names) > 0 {
		t.Errorf("%s names mutants that mutants.txt lacks: %v", simulatedFile, s.names)
	}
}

func TestTally(t *testing.T) {
	for _, tt := range []struct {
		result   result
		isListed bool
		verdict  string
		want     tally
	}{
		{result{"TestA", 0}, false, "TestA", tally{}},
		{result{"", 900}, true, "TestSim, within 900 seeds", tally{simulated: 1}},
		{result{"TestA", 0}, true, "TestA; LOST BY TestSim", tally{lost: 1}},
		{result{}, true, "SURVIVED: harm", tally{survived: 1}},
	} {
		var got tally
		if verdict := got.add(mutant{what: "harm"}, tt.result, nil, tt.isListed); verdict != tt.verdict || got != tt.want {
			t.Errorf("%+v, listed %v: %q and %+v, want %q and %+v", tt.result, tt.isListed, verdict, got, tt.verdict, tt.want)
		}
	}
}
