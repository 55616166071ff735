// Package need skips the tests that need more than Go and a few seconds, or more than this system
// offers.
//
// A slow test runs only with RAFT_TEST_SLOW=1. A test that lacks a tool or the git history is
// skipped, unless the environment variable RAFT_TEST_REQUIRE names what is missing. CI lists there
// all that it provides, separated by spaces, so that such a test fails.
package need

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

const variable = "RAFT_TEST_REQUIRE"

// History is the name of the git history, from which tests build past commits.
const History = "history"

// Mount is the name of the right to mount file systems. .ci/mounts runs the tests of each package
// that uses this constant or Tmpfs as root.
const Mount = "mount"

// Tools ends the test unless all of the programs are installed.
func Tools(t testing.TB, names ...string) {
	t.Helper()
	for _, name := range names {
		if _, err := exec.LookPath(name); err != nil {
			Missing(t, name, err)
		}
	}
}

// Missing ends a test that cannot run without the named thing.
func Missing(t testing.TB, name string, reason error) {
	t.Helper()
	FailIfRequired(t, name, reason)
	t.Skip(reason)
}

// FailIfRequired is like [Missing] for a test that can do part of its work without the named thing.
func FailIfRequired(t testing.TB, name string, reason error) {
	t.Helper()
	if IsRequired(name) {
		t.Fatalf("%s names %s, which is missing: %v", variable, name, reason)
	}
}

// IsRequired reports whether tests must fail without the named thing.
func IsRequired(name string) bool { return slices.Contains(strings.Fields(os.Getenv(variable)), name) }
