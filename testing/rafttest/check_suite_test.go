package rafttest

import (
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// This file supports the tests of the conformance suites. Those tests plant a bug in an
// implementation, and name the checks that must find it. check_apply_test.go shows that
// correct implementations pass.

// A fault is a faulty implementation.
type fault struct {
	name  string
	suite suite
	found map[string]string // maps a check's name to text that its findings must contain

	// For an implementation that hangs, limit is the check's timeout (checkLimit if 0), and
	// release unblocks the implementation afterwards.
	limit   time.Duration
	release func()
}

func testFaults(t *testing.T, faults []fault) {
	for _, f := range faults {
		t.Run(f.name, func(t *testing.T) {
			limit := checkLimit
			if f.limit != 0 {
				t.Parallel()
				limit = f.limit
			}
			if f.release != nil {
				defer f.release()
			}
			left := len(f.found)
			for _, c := range f.suite {
				want, ok := f.found[c.name]
				if !ok {
					continue
				}
				left--
				v := examine(c, t.TempDir(), limit)
				if got := strings.Join(v.findings, "\n"); !strings.Contains(got, want) {
					t.Errorf("%s says %q (skipped: %s), want something with %q", c.name, got, v.skipped, want)
				}
			}
			if left != 0 {
				t.Errorf("%d of the expected checks do not exist in the suite", left)
			}
		})
	}
}

// durable returns an open function that keeps one in-memory store for each directory, so that
// the store survives Close.
func durable[S any](make func() S) func(dir string) (S, error) {
	var mu sync.Mutex
	stores := map[string]S{}
	return func(dir string) (S, error) {
		mu.Lock()
		defer mu.Unlock()
		if _, ok := stores[dir]; !ok {
			stores[dir] = make()
		}
		return stores[dir], nil
	}
}

// The suites turn each deviation and each failure into the right subtest result. Some of those
// subtests must fail, so this test runs the suite in a child process.
func TestCheckOptions(t *testing.T) {
	const key = "RAFTTEST_CHECK_OPTIONS"
	if os.Getenv(key) != "" {
		CheckLogStore(t, func(string) (raft.LogStore, error) {
			return &faultyLog{LogStore: raft.NewInmemStore(), remove: func(raft.LogStore, uint64, uint64) error { return nil }}, nil
		},
			Volatile(),
			Deviation("DeletePrefix", "it is not good at that"),
			Deviation("EmptyStore", "outdated"),
			Deviation("CommitIndex", "skipped"),
			Deviation("NoSuchCheck", "mistyped"))
		return
	}
	cmd := exec.Command(os.Args[0], "-test.run=^TestCheckOptions$", "-test.v")
	cmd.Env = append(os.Environ(), key+"=1")
	out, err := cmd.CombinedOutput()
	if err == nil {
		t.Error("the suite passes a faulty store")
	}
	for _, want := range []string{
		"--- SKIP: TestCheckOptions/DeletePrefix", "known deviation: it is not good at that",
		"--- FAIL: TestCheckOptions/EmptyStore", "listed as a deviation: outdated",
		"--- FAIL: TestCheckOptions/CommitIndex ", "listed as a deviation: skipped",
		"no such check: NoSuchCheck",
		"--- FAIL: TestCheckOptions/DeleteSuffix", "LastIndex is 20, error <nil>, want 19",
		"contract:  DeleteRange of a suffix deletes exactly that", "otherwise: entries that the leader does not have",
		"--- PASS: TestCheckOptions/EveryField",
		"--- SKIP: TestCheckOptions/CommitIndexWithoutEntries",
	} {
		if !strings.Contains(string(out), want) {
			t.Errorf("no %q in\n%s", want, out)
		}
	}
}
