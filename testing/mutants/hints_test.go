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
			t.Errorf("package %s lacks %s: restore it, or run `go run ./testing/mutants -run %s`", hint.pkg, hint.test, name)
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
