package rafttest

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
)

// undeletableLog is a faulty log store whose DeleteRange does nothing.
type undeletableLog struct{ raft.LogStore }

func (undeletableLog) DeleteRange(uint64, uint64) error { return nil }

// The suites turn each deviation and each failure into the right subtest result. Some of those
// subtests must fail, so this test runs the suite in a child process.
func TestCheckOptions(t *testing.T) {
	const key = "RAFTTEST_CHECK_OPTIONS"
	if os.Getenv(key) != "" {
		CheckLogStore(t, func(string) (raft.LogStore, error) {
			return undeletableLog{raft.NewInmemStore()}, nil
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
