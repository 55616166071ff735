package main

import (
	"errors"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// This test runs the whole procedure on raft-boltdb, which builds in seconds: download,
// workspace, build, and one process for each test.
func TestJudgeThisLibrary(t *testing.T) {
	root, err := filepath.Abs("../../..")
	if err != nil {
		t.Fatal(err)
	}
	boltdb := modules[0]
	results, err := judge(t.Context(), boltdb, thisLibrary(root), regexp.MustCompile("."))
	if err != nil {
		t.Fatal(err)
	}
	if got, want := counts(results), "12 passed"; got != want {
		t.Errorf("the tests of %s: %s, want %s", boltdb.path, got, want)
	}
}

func TestModuleUnderAnotherLicence(t *testing.T) {
	m := modules[0]
	m.licence = apache
	if _, err := download(t.Context(), t.TempDir(), m); err == nil || !strings.Contains(err.Error(), apache) {
		t.Errorf("got error %v, want one that names the licence", err)
	}
}

func TestImportOfTestHelpers(t *testing.T) {
	const helpers = raftPath + "/testing/rafttest"
	for _, tt := range []struct{ name, file, want string }{
		{
			"raft is still needed",
			`import "github.com/hashicorp/raft"; var f raft.FSM = &raft.MockFSM{}; var o raft.MakeClusterOpts`,
			`import ( "github.com/hashicorp/raft" "github.com/hashicorp/raft/testing/rafttest" ) var f raft.FSM = &rafttest.MockFSM{} var o rafttest.MakeClusterOpts`,
		},
		{
			"raft is not needed any more",
			`import "github.com/hashicorp/raft"; var c = raft.MakeCluster(3, nil, nil)`,
			`import ( "github.com/hashicorp/raft/testing/rafttest" ) var c = rafttest.MakeCluster(3, nil, nil)`,
		},
		{"a mock without a cluster", `import "github.com/hashicorp/raft"; var f raft.MockFSM`, ""},
		{"a snapshot store", `import "github.com/hashicorp/raft"; var _, s = raft.FileSnapTest(t)`, ""},
		{"no helper", `import "github.com/hashicorp/raft"; var l raft.Log`, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			changed, err := withHelpersFrom(helpers, []byte("package p; "+tt.file))
			if err != nil {
				t.Fatal(err)
			}
			got := strings.TrimPrefix(strings.Join(strings.Fields(string(changed)), " "), "package p ")
			if got != tt.want {
				t.Errorf("got  %s\nwant %s", got, tt.want)
			}
		})
	}
}

func TestOutcomes(t *testing.T) {
	broken := errors.New("exit status 1")
	for _, tt := range []struct {
		err    error
		output string
		want   outcome
	}{
		{nil, "=== RUN   TestA\n--- PASS: TestA (0.00s)\nPASS\n", passed},
		{nil, "=== RUN   TestA\n--- SKIP: TestA (0.00s)\nPASS\n", skipped},
		{nil, "=== RUN   TestA\n    --- SKIP: TestA/part (0.00s)\n--- PASS: TestA (0.00s)\nPASS\n", passed},
		{broken, "=== RUN   TestA\npanic: no\n", failed},
	} {
		if got := outcomeOf(tt.err, tt.output); got != tt.want {
			t.Errorf("%q with error %v: %s, want %s", tt.output, tt.err, got, tt.want)
		}
	}
}

func TestRows(t *testing.T) {
	m := module{path: "github.com/a/b", version: "v1.0.0", licence: mpl, packages: "/..."}
	theirs := []result{{"TestA", passed, ""}, {"TestB", failed, ""}, {"TestC", skipped, ""}}
	ours := []result{{"TestA", failed, "too late"}, {"TestB", failed, ""}, {"TestC", skipped, ""}}
	for _, tt := range []struct {
		ours []result
		want string
	}{
		{theirs, "| a/b | v1.0.0 | Mozilla Public License | 1 passed, 1 failed, 1 skipped | 1 passed, 1 failed, 1 skipped | none |"},
		{ours, "| a/b | v1.0.0 | Mozilla Public License | 1 passed, 1 failed, 1 skipped | 2 failed, 1 skipped | **TestA** |"},
	} {
		if got := row(m, theirs, tt.ours); got != tt.want {
			t.Errorf("got  %s\nwant %s", got, tt.want)
		}
	}
}
