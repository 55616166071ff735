package main

import (
	"os"
	"path/filepath"
	"reflect"
	"testing"
)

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
